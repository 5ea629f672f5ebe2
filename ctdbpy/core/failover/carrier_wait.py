# SPDX-License-Identifier: GPL-3.0-or-later
"""Leaves addresses on a node that has lost its carrier, until another node has been better for some time.

A restart of the network or of a switch takes the carrier away for seconds. TCP outlasts that, but not a move.

Source: docs/internals/allocation.md.
"""

from __future__ import annotations

from collections.abc import Iterable

from ctdbpy.core.deadlines import earliest
from ctdbpy.core.failover.allocation import AddressState
from ctdbpy.core.state import State
from ctdbpy.policy.rules import MOVE_FOR_CARRIER

#: An address, and the node that has it.
_Key = tuple[str, int | None]


class CarrierWait:
    """Counts on the leader for how long each address could have been served better elsewhere.

    The count runs down while the carrier is back. So a port that is down for most of the time loses its
    addresses, even if each of its outages is short.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._counted_s: dict[_Key, float] = {}
        self._counting: set[_Key] = set()
        self._updated_s = 0.0
        #: When the first wait is over, so that a takeover run is due.
        self.deadline_s: float | None = None

    def select_waiting(self, addresses: Iterable[AddressState]) -> list[AddressState]:
        """Those addresses that have to stay. Each survey passes all that lack a carrier and could move."""
        state = self._state
        self._count_time()
        by_key = {(each.ip, each.pnn): each for each in addresses}
        self._counting = set(by_key)
        self.deadline_s = None
        delay_s = state.rules.delay_s(MOVE_FOR_CARRIER)
        waiting = []
        for key, address in by_key.items():
            due_s = state.now_s + (delay_s - self._counted_s.setdefault(key, 0.0))
            if due_s > state.now_s:
                waiting.append(address)
                self.deadline_s = earliest(self.deadline_s, due_s)
        return waiting

    def _count_time(self) -> None:
        state = self._state
        elapsed_s, self._updated_s = state.now_s - self._updated_s, state.now_s
        delay_s = state.rules.delay_s(MOVE_FOR_CARRIER)
        for key, counted_s in list(self._counted_s.items()):
            if key in self._counting:
                self._counted_s[key] = min(counted_s + elapsed_s, delay_s)
            elif counted_s > elapsed_s:
                self._counted_s[key] = counted_s - elapsed_s
            else:
                del self._counted_s[key]
