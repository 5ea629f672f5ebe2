# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps a node that the cluster file system has evicted from serving its dead mounts.

Source: docs/decisions/029.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from ctdbpy.core.effects import ProbeStorage
from ctdbpy.core.inputs import StorageProbed
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State

#: The mounts are probed at this interval, and sooner while this node may have been released.
PROBE_INTERVAL_S: Final = 5.0
RETRY_S: Final = 1.0
#: A release that the leader has cancelled may still happen, up to this time after this node's suspension.
LATE_RELEASE_S: Final = 10.0
UNVERIFIED_MOUNTS: Final = (
    "the other nodes went on without this one, and its file system has not answered since"
)


@dataclass(eq=False, repr=False)
class MountMonitor:
    """Keeps `state.storage.fault`."""

    _state: State
    _runner: Runner

    def __post_init__(self) -> None:
        self._suspect_until_s = 0.0
        #: The mounts that worked at each of the last two probes before a release was suspected. Other mounts
        #: do not count.
        self._working_mounts: tuple[set[str], set[str]] = (set(), set())
        self._probe: Promise[StorageProbed] = Promise()
        #: Done if this node was left out since the last probe began.
        self._left_out: Promise[None] = Promise()

    def begin(self) -> None:
        """Probe this host's mounts."""
        if self._state.config.has_storage_driver:
            self._runner.spawn("probe the storage", self._probe_loop())

    def reconcile(self) -> None:
        """Track suspensions."""
        if self._state.lease.suspended:
            self._suspect_until_s = self._state.now_s + LATE_RELEASE_S

    def on_left_out(self) -> None:
        """The other nodes may have released this one. It is unhealthy until a new probe succeeds."""
        state = self._state
        if state.config.has_storage_driver:
            state.storage.fault = state.storage.fault or UNVERIFIED_MOUNTS
            self._left_out.resolve(None)

    def on_probed(self, probed: StorageProbed) -> None:
        """Handle the result of a probe."""
        self._probe.resolve(probed)

    async def _probe_loop(self) -> None:
        state = self._state
        while True:
            self._probe, self._left_out = Promise(), Promise()
            state.emit(ProbeStorage())
            mounts = (await self._probe).mounts
            is_suspect = bool(state.storage.fault) or state.now_s < self._suspect_until_s
            if mounts is not None and not self._left_out.done:
                working = {mount_point for mount_point, error in mounts if error == ""}
                if is_suspect:
                    self._working_mounts[1].update(working)
                    state.storage.fault = self._fault_of(dict(mounts))
                else:
                    self._working_mounts = (self._working_mounts[1], working)
            await self._runner.with_timeout(self._left_out, RETRY_S if is_suspect else PROBE_INTERVAL_S, None)

    def _fault_of(self, mounts: Mapping[str, str | None]) -> str:
        needed = sorted(self._working_mounts[0] | self._working_mounts[1])
        errors = [
            mounts.get(mount_point, f"'{mount_point}' is not mounted any more; mount it again")
            for mount_point in needed
        ]
        return next(filter(None, errors), self._state.storage.fault if None in errors else "")
