# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's files for alerts, and the start of its watcher."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ctdbpy.alerts.journal import FAILING, Journal
from ctdbpy.alerts.subject import SEND_ALERTS
from ctdbpy.conditions import codes
from ctdbpy.nas import receiver_urls
from ctdbpy.runtime import checks, jobs
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile


@dataclass(frozen=True, slots=True)
class Deliveries:
    """What the watcher has sent. journal: the rows of `alerts.journal`. failing: for older releases."""

    journal: list[Any]
    failing: list[str]


DELIVERIES: Final = StateFile("alert-journal.json", Deliveries, Lifetime.LASTING)
#: Rows of the journal that commands have made. The watcher takes them over, and tells the other nodes.
_ATTEMPTS: Final = StateFile("alert-attempts.json", list[Any], Lifetime.LASTING)


def run(node: Node, _event: Event) -> None:
    """Handle an event. It never fails: alerts must not keep a node from serving."""
    if found := receiver_urls.urls(node):
        jobs.follow(node, SEND_ALERTS)
        node.conditions.extend(codes.ALERT_WITHOUT_URL(receiver=name) for name in found if not found[name])
        node.conditions.extend(codes.ALERT_NOT_DELIVERED(receiver=e) for e in failing(node) if found.get(e))
        return
    for file in (DELIVERIES, _ATTEMPTS):
        if file.exists(node):
            with suppress(OSError):
                file.delete(node)


def failing(node: Node) -> list[str]:
    """The receivers to which the last delivery or test has failed."""
    journal = read_journal(node)
    return [name for name in receiver_urls.urls(node) if journal.get(name, FAILING).is_open]


def read_journal(node: Node) -> Journal:
    """This node's copy of the journal, with the results of tests that the watcher has not seen yet."""
    journal = Journal()
    if stored := DELIVERIES.read(node):
        with suppress(ValueError, TypeError):
            journal.merge(stored.journal)
    merge_attempts(node, journal)
    return journal


def merge_attempts(node: Node, journal: Journal) -> None:
    """Add what `note_attempts` has stored, unless the journal has later results."""
    with suppress(ValueError, TypeError):
        journal.merge(_ATTEMPTS.read(node) or ())


def note_attempts(node: Node, names: Collection[str], wall_s: int, problem: str, after: int = 0) -> None:
    """`Journal.note_attempt` for another process than the watcher. Raises CheckError."""
    with checks.locked(lock_file(node).with_name("alert-attempts.lock")):
        journal = read_journal(node)
        for name in names:
            journal.note_attempt(name, wall_s, problem, after)
        journal.prune({*names, *receiver_urls.urls(node)})
        _ATTEMPTS.write(node, [row for row in journal.rows() if row[1] == FAILING])


def lock_file(node: Node) -> Path:
    """Beside the socket, so that a node with a full disk can still tell of that."""
    return node.daemon_socket.with_name("alerts.lock")
