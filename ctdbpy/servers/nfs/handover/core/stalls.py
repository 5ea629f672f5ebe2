# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds out whether requests from before a grace period are still on their way to the storage.

The server checks for a grace period only when a request arrives. One that an outage has delayed since can
get a lock that another server has released for its client to reclaim. So a stalled server hands its roles
over to itself: its clients get no answer, and it releases all their state when the requests have ended.
Until then, no node admits clients.

The same holds for a server whose grace period has run out while its host was paused.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from ctdbpy.servers.nfs.handover.core.effects import BlockPorts, CheckStorage
from ctdbpy.servers.nfs.handover.core.state import NEVER, State

_CHECK_S: Final = 0.5
#: Nothing shows that the storage has answered. It gets this long after the last sign of a stall.
_SETTLE_S: Final = 2.0
#: A node that alone cannot reach the storage delays the others at most this long, on the service clock.
_STALL_MAX_S: Final = 30.0


class _Phase(Enum):
    UNCHECKED = auto()
    STALLED = auto()
    CLEAR = auto()


class Stalls:
    """Checks once for each grace period, and then until a stall has ended."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._phase = _Phase.UNCHECKED
        self._checked_s = self._seen_s = self._since_service_s = NEVER

    @property
    def is_checked(self) -> bool:
        return self._phase is not _Phase.UNCHECKED or not self._state.server

    @property
    def is_stalled(self) -> bool:
        return self._phase is _Phase.STALLED

    def reset(self) -> None:
        """The server is a new one, or has accepted new requests."""
        self._phase, self._checked_s = _Phase.UNCHECKED, NEVER

    def on_grace_missed(self) -> None:
        """This host was paused, so it could neither renew the grace period nor block the ports."""
        state = self._state
        self._phase, self._since_service_s, self._seen_s = _Phase.STALLED, state.service_s, state.now_s
        state.warn(
            "the grace period has run out while this host was paused: its clients have to reclaim, too"
        )

    def on_checked(self, *, is_stalled: bool) -> None:
        state = self._state
        if is_stalled:
            self._seen_s = state.now_s
            if self._phase is _Phase.UNCHECKED:
                self._phase, self._since_service_s = _Phase.STALLED, state.service_s
                state.warn("the NFS server cannot reach the storage: its clients have to reclaim, too")
        is_over = state.now_s >= self._seen_s + _SETTLE_S
        if not self.is_stalled or is_over or state.service_s >= self._since_service_s + _STALL_MAX_S:
            self._phase = _Phase.CLEAR

    def check(self, blocked: BlockPorts | None) -> None:
        """Start a check if one is due. blocked: None while the rules are changing."""
        state = self._state
        is_due = self._phase is not _Phase.CLEAR and state.now_s >= self._checked_s + _CHECK_S
        if not (state.server and is_due) or (self.is_stalled and blocked is None):
            return
        if state.start(CheckStorage(state.server, blocked if self.is_stalled else None)) and self.is_stalled:
            self._checked_s = state.now_s
