# SPDX-License-Identifier: GPL-3.0-or-later
"""Sentinel locks in a local directory, and the wait for them. With real servers: tests/cluster."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from ctdbpy.services.nfs import grace_requests
from ctdbpy.services.nfs.grace import extension
from ctdbpy.services.nfs.grace.extension import ReclaimCoordinator, Sentinels
from ctdbpy.services.nfs.grace_requests import LOCK_NODE
from ctdbpy.services.nfs.sentinel_locks import NAME, MountSentinel, on_mounts
from ctdbpy.services.nfs.shared_state import LockingClient
from ctdbpy.services.runtime.event import ScriptEvent


class Node:
    """A new lock node, and the sentinel of the last one."""

    def __init__(self, directory: Path) -> None:
        self.file = directory / NAME
        self.previous = MountSentinel(str(directory), LOCK_NODE)
        self.event = ScriptEvent("reclaim", (), directory, directory, {})
        self.records = MagicMock(holders=lambda: [LockingClient("192.0.2.9", "", 1)])
        self.records.__enter__.return_value = self.records
        self.sentinels = Sentinels(self.event, lambda role: on_mounts([str(directory)], role))
        self.reclaims = ReclaimCoordinator(self.event, MagicMock(incarnation=str), self.sentinels, 360)
        grace_requests.set_wanted_roles(self.event, {LOCK_NODE: 2})

    def tells_at(self, *times_s: float) -> list[bool]:
        found = []
        for now_s in times_s:
            self.sentinels.step(now_s)
            self.reclaims.step(now_s)
            found.append(self.records.end_waiting.called)
        return found


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    monkeypatch.setattr(grace_requests, "start", lambda _event: None)
    monkeypatch.setattr(ReclaimCoordinator, "_resign_if_inactive", lambda _self: None)
    node = Node(tmp_path)
    monkeypatch.setattr(extension, "SharedState", lambda _event: node.records)
    yield node
    grace_requests.set_wanted_roles(node.event, {})
    node.sentinels.step(0)
    node.previous.release()


def test_clients_are_told_after_the_release_and_the_grace_period_is_held_until_then(node: Node) -> None:
    assert node.previous.acquire()
    assert node.tells_at(0, 300) == [False, False]
    assert "storage" in grace_requests.active_holds(node.event)
    node.previous.release()
    assert node.tells_at(301, 302, 303) == [False, True, True]
    assert not grace_requests.active_holds(node.event)


def test_a_lock_that_is_never_released_ends_in_a_warning(node: Node) -> None:
    assert node.previous.acquire()
    assert node.tells_at(0, 359, 360) == [False, False, True]
    assert "clients may lose their locks" in node.event.warnings[-1]


def test_an_error_does_not_count_as_a_release(node: Node) -> None:
    assert node.previous.acquire()
    node.tells_at(0)
    node.file.unlink()
    node.file.mkdir()
    assert node.tells_at(100) == [False]


def test_without_clients_nothing_waits(node: Node) -> None:
    assert node.previous.acquire()
    node.records.holders = list
    assert node.tells_at(0) == [True]
    assert not grace_requests.active_holds(node.event)


def test_a_link_in_place_of_the_file_is_a_trouble_and_costs_a_fixed_wait(node: Node) -> None:
    node.file.symlink_to("elsewhere")
    assert node.tells_at(0, 59, 60) == [False, False, True]
    assert not node.file.exists()
    grace_requests.monitor(node.event)
    assert node.event.conditions[0].text.startswith(f"cannot lock '{NAME}' in the export ")


def test_the_lock_lasts_as_long_as_the_role_even_if_its_file_is_deleted(node: Node) -> None:
    assert node.tells_at(0, 30) == [True, True]
    assert not node.previous.acquire()
    node.file.unlink()
    node.tells_at(60)
    assert not node.previous.acquire()
    grace_requests.set_wanted_roles(node.event, {})
    node.tells_at(61)
    assert node.previous.acquire()
