# SPDX-License-Identifier: GPL-3.0-or-later
"""Merges the reports of all watchers, and decides whether a change stream is complete. No I/O."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import Final

from ctdbpy.admin.remote.clocks import RemoteClock
from ctdbpy.admin.remote.watch import Notice
from ctdbpy.wire.changes import ChangeReport

#: If a watcher or the daemon is behind by more than this, streams are not complete.
MAX_LAG_S: Final = 2.0
_FORGET_S: Final = 60.0
#: The limit of queued inodes per subscriber, about 1 MB. A slower subscriber gets a gap instead.
PENDING_MAX: Final = 16_384


@dataclass(frozen=True, slots=True)
class Members:
    """The active nodes with their display names. `problem` says why the list may be wrong."""

    nodes: Mapping[int, str] = field(default_factory=dict)
    generation: int = 0
    problem: str = ""


@dataclass(slots=True, eq=False)
class Subscriber:
    """One stream. `epochs` were current at its last notice; None if it may have missed changes since."""

    path: PurePosixPath
    wake: Callable[[], None]
    inodes: set[int] = field(default_factory=set)
    epochs: tuple[int, ...] | None = None


@dataclass(frozen=True, slots=True)
class _Watcher:
    """One watcher's state. `epoch` changes whenever a report is lost or its problem changes."""

    last: ChangeReport
    clock: RemoteClock
    as_of_s: float
    epoch: int


class Ledger:
    """The state of all watchers, and the pending changes of each subscriber."""

    def __init__(self) -> None:
        self.subscribers: set[Subscriber] = set()
        self._watchers: dict[tuple[int, PurePosixPath], _Watcher] = {}
        self._epochs = itertools.count()
        self._members = Members(problem="the stream has just begun")
        self._members_s = 0.0
        self._members_epoch = next(self._epochs)

    def update_members(self, asked_s: float, members: Members) -> None:
        """Update the membership from the daemon's reply."""
        self._members_s = asked_s
        self._watchers = {
            key: each for key, each in self._watchers.items() if asked_s - each.as_of_s < _FORGET_S
        }
        if members != self._members:
            # A node that has left may have changed files that it has not reported.
            self._members, self._members_epoch = members, next(self._epochs)
            for subscriber in self.subscribers:
                subscriber.wake()

    def add_report(self, now_s: float, node: int, report: ChangeReport) -> None:
        """Record a watcher's report, and wake the affected subscribers."""
        path, remote_s = PurePosixPath(report.path), report.as_of_us / 1e6
        previous = self._watchers.get((node, path))
        clock, epoch, should_wake = RemoteClock(remote_s, now_s), next(self._epochs), True
        if previous is not None and previous.last.session == report.session:
            clock = previous.clock
            if report.number == previous.last.number + 1 and report.problem == previous.last.problem:
                epoch, should_wake = previous.epoch, bool(report.inodes)
        self._watchers[node, path] = _Watcher(report, clock, clock.here_s(remote_s, now_s), epoch)
        for subscriber in self.subscribers if should_wake else ():
            if subscriber.path.is_relative_to(path):
                subscriber.inodes.update(report.inodes)
                if len(subscriber.inodes) > PENDING_MAX:
                    subscriber.inodes, subscriber.epochs = set(), None
                subscriber.wake()

    def next_notice(self, now_s: float, subscriber: Subscriber) -> Notice:
        """Build the next notice for a subscriber, and clear its pending changes."""
        inodes, before = tuple(subscriber.inodes), subscriber.epochs
        subscriber.inodes, subscriber.epochs = set(), None
        chosen = {node: self._best_watcher(now_s, node, subscriber.path) for node in self._members.nodes}
        if reason := self.local_problem(now_s) or self._why_incomplete(now_s, chosen, subscriber.path):
            return Notice(inodes, reason=reason)
        watchers = [each for each in chosen.values() if each is not None]
        subscriber.epochs = (self._members_epoch, *(each.epoch for each in watchers))
        return Notice(
            inodes,
            has_gap=subscriber.epochs != before,
            is_complete=True,
            as_of_s=min(self._members_s, *(each.as_of_s for each in watchers)),
            root=next((each.last.root for each in watchers if each.last.path == str(subscriber.path)), 0),
        )

    def local_problem(self, now_s: float) -> str:
        """Why this node's view of the cluster is unreliable, or ""."""
        if not self._members.problem and now_s - self._members_s > MAX_LAG_S:
            return "the daemon of the asked node does not answer"
        return self._members.problem

    def _best_watcher(self, now_s: float, node: int, path: PurePosixPath) -> _Watcher | None:
        """Pick a node's closest watcher at or above a path, preferring healthy ones."""
        found = [
            each for directory in (path, *path.parents) if (each := self._watchers.get((node, directory)))
        ]
        return min(found, key=lambda each: bool(_problem_of(now_s, each)), default=None)

    def _why_incomplete(
        self, now_s: float, chosen: Mapping[int, _Watcher | None], path: PurePosixPath
    ) -> str:
        """Why changes may be missing, "" if none can be."""
        roots: dict[str, tuple[int, str]] = {}
        for node, watcher in chosen.items():
            name = self._members.nodes[node]
            if watcher is None:
                return f"{name} does not watch '{path}'; start ctdbpy-watch there"
            if problem := _problem_of(now_s, watcher):
                return f"{name} may miss changes in '{watcher.last.path}': {problem}"
            root, first = roots.setdefault(watcher.last.path, (watcher.last.root, name))
            if root != watcher.last.root:
                return f"'{watcher.last.path}' is another directory on {name} than on {first}; is it mounted?"
        return ""


def _problem_of(now_s: float, watcher: _Watcher) -> str:
    if now_s - watcher.as_of_s > MAX_LAG_S:
        return "its watcher is silent; see whether ctdbpy-watch runs there, and whether the file system hangs"
    return watcher.last.problem
