# SPDX-License-Identifier: GPL-3.0-or-later
"""Decides when a node begins a nightly backup, and what the status says about it. This module does no I/O.

The nodes share a record of the last attempt. A node commits its attempt before it begins, so only one node
makes the backup, whichever node leads, and whatever release that one runs.
"""

from __future__ import annotations

import datetime
from collections.abc import Collection
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

from ctdbpy.backup.backup_series import CLOCK_SKEW_S
from ctdbpy.backup.subject import NIGHTLY_INTERVAL_S, NIGHTLY_TIMEOUT_S
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition

#: The time between two attempts. It is longer than `TIMEOUT_S`, so they do not overlap.
RETRY_S: Final = 3600
#: The node that has failed waits longer, so that another one tries first.
SAME_NODE_RETRY_S: Final = RETRY_S + 2 * NIGHTLY_INTERVAL_S


class Result(Enum):
    """How the last attempt has ended."""

    NONE = "none"
    RUNNING = "running"
    COMPLETE = "complete"
    PARTIAL = "partial"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Series:
    """The backups in one directory, with or without secrets, and the last attempt to make one.

    number: random, and in the files' names, so that clusters with one directory prune only their own.
    node, began_s: who has begun that attempt, and when, in Unix time.
    partial_s: when the attempt began that has left the newest incomplete backup.
    problems: those of the last attempt that has ended.
    """

    directory: str
    has_secrets: bool
    number: int
    result: Result = Result.NONE
    node: int = 0
    began_s: float = 0.0
    partial_s: float = 0.0
    problems: tuple[Condition, ...] = ()

    @property
    def prefix(self) -> str:
        """The beginning of the names of its files."""
        return f"nightly-{self.number:06x}-"


@dataclass(frozen=True, slots=True)
class Schedule:
    """What a node knows while it makes no backup. now_s: Unix time. active: the pnns of the active nodes."""

    pnn: int
    active: Collection[int]
    now_s: float
    time: datetime.time

    @property
    def due_s(self) -> float:
        """The last moment at which a backup has become due."""
        today = datetime.datetime.combine(datetime.datetime.fromtimestamp(self.now_s).date(), self.time)
        if today.timestamp() <= self.now_s:
            return today.timestamp()
        return (today - datetime.timedelta(days=1)).timestamp()

    def is_due(self, series: Series) -> bool:
        """Whether this node is to begin a backup now."""
        if self._is_in_future(series):
            # Otherwise two nodes whose clocks differ would take turns without end, and prune all history.
            return not self._is_of_active_peer(series)
        if series.result is Result.COMPLETE:
            return series.began_s < self.due_s
        wait_s = SAME_NODE_RETRY_S if series.node == self.pnn else RETRY_S
        return self.now_s - series.began_s >= wait_s

    def begin(self, series: Series) -> Series:
        """The record of this node's attempt. The status keeps its warning until that has ended."""
        problems = self.problems(series)
        return replace(series, result=Result.RUNNING, node=self.pnn, began_s=self.now_s, problems=problems)

    def has_partial(self, series: Series) -> bool:
        """Whether an earlier attempt of this night has left an incomplete backup."""
        return self.due_s <= series.partial_s <= self.now_s

    def problems(self, series: Series) -> tuple[Condition, ...]:
        """What the status shows."""
        if self._is_in_future(series):
            error = f"node {series.node} has dated the last one in the future; compare the nodes' clocks"
            return (codes.NIGHTLY_BACKUP_FAILED(error=error),)
        may_still_run = self._is_of_active_peer(series) and self.now_s - series.began_s < NIGHTLY_TIMEOUT_S
        if series.result is Result.RUNNING and not may_still_run:
            return (codes.NIGHTLY_BACKUP_MISSED(maker=series.node),)
        return series.problems

    def _is_in_future(self, series: Series) -> bool:
        return series.began_s > self.now_s + CLOCK_SKEW_S

    def _is_of_active_peer(self, series: Series) -> bool:
        return series.node != self.pnn and series.node in self.active
