# SPDX-License-Identifier: GPL-3.0-or-later
"""Sentinel locks in a local directory. With real servers: tests/cluster."""

from __future__ import annotations

import pytest

from ctdbpy.servers.nfs.handover.core.model import LOCK_NODE
from ctdbpy.servers.nfs.handover.sentinels import Sentinels
from ctdbpy.servers.nfs.sentinel_locks import NAME, MountSentinel, on_mounts

ROLE = (LOCK_NODE, 1)


@pytest.fixture
def sentinels(tmp_path):
    sentinels = Sentinels(lambda role: on_mounts([str(tmp_path)], role))
    yield sentinels
    sentinels.step(0, ())


@pytest.fixture
def other(tmp_path):
    sentinel = MountSentinel(str(tmp_path), LOCK_NODE)
    yield sentinel
    sentinel.release()


def status_at(sentinels, *times_s):
    return [sentinels.step(now_s, [ROLE])[ROLE] for now_s in times_s]


def test_a_sentinel_is_held_a_moment_after_its_release(sentinels, other):
    assert other.acquire()
    assert status_at(sentinels, 0, 300) == ["waiting", "waiting"]
    other.release()
    assert status_at(sentinels, 301, 301.5, 302) == ["settling", "settling", "held"]


def test_an_error_does_not_count_as_a_release(tmp_path, sentinels, other):
    assert other.acquire()
    status_at(sentinels, 0)
    (tmp_path / NAME).unlink()
    (tmp_path / NAME).mkdir()
    assert status_at(sentinels, 100) == ["waiting"]


def test_a_link_in_place_of_the_file_is_a_problem(tmp_path, sentinels):
    (tmp_path / NAME).symlink_to(tmp_path / "target")
    assert status_at(sentinels, 0) == ["failed"]
    assert sentinels.problem.startswith(f"cannot lock '{NAME}' in the export '{tmp_path}': ")
    assert not (tmp_path / "target").exists()


def test_the_lock_lasts_as_long_as_the_role_even_if_its_file_is_deleted(tmp_path, sentinels, other):
    assert status_at(sentinels, 0) == ["held"]
    (tmp_path / NAME).unlink()
    status_at(sentinels, 30)
    assert not other.acquire()
    assert sentinels.step(31, ()) == {}
    assert other.acquire()
