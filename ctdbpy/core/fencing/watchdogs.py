# SPDX-License-Identifier: GPL-3.0-or-later
"""When a lost node is certainly off because its watchdog has reset it.

A node's guard (its heartbeat process) feeds the watchdog only while a majority confirms its heartbeats, or
while the node has self-fenced. So a node that a majority has not confirmed for long enough
either was reset or can do no harm. The leader asks the others for how long they have not confirmed a lost
node: it may have just become the leader, and its own link to that node says nothing about theirs.

Source: docs/decisions/010.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.messaging.requests import Reply
from ctdbpy.core.messaging.routing import Routing
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.controls import Control
from ctdbpy.wire.fences import UNKNOWN_WATCHDOG, Silence, Silences

#: A watchdog's clock may be slower than ours by this factor, and a kernel takes a moment to reset.
SLOWER: Final = 1.05
RESET_S: Final = 0.5
#: How long the others have to answer. One that does not is asked again.
ANSWER_S: Final = 0.5


class Watchdogs:
    """Knows which nodes have a watchdog, and finds out when it has certainly fired."""

    def __init__(self, state: State, routing: Routing) -> None:
        self._state = state
        self._routing = routing
        #: By pnn: the timeout of the watchdog that the node had when its link broke, 0 if it had none.
        self._known_ms: dict[int, int] = {}

    def link_down(self, pnn: int) -> None:
        """Remember the node's watchdog timeout. Call this before its profile is dropped."""
        node = self._state.peer(pnn)
        if pnn != self._state.pnn and node is not None and node.is_connected:
            profile = self._state.profiles.get(pnn)
            self._known_ms[pnn] = profile.watchdog_ms if profile is not None else 0

    def silences(self) -> Silences:
        """For how long this node has not confirmed the leases of the others."""
        return Silences(tuple(self._silence(node.pnn) for node in self._state.others()))

    async def off_in(self, lost: tuple[int, ...]) -> dict[int, float | None]:
        """How many seconds it takes until each of these nodes is certainly off. None: it has no watchdog."""
        state = self._state
        if not state.policy.leases_from_majority:
            # The leader needs no confirmations where the cluster lock decides.
            return {}
        if not state.config.watchdog_ms and not any(self._known_ms.get(pnn) for pnn in lost):
            return {}
        asked = {
            pnn: self._routing.call(pnn, Control.GET_SILENCES, timeout_s=ANSWER_S)
            for pnn in state.connected()
            if pnn != state.pnn and pnn not in state.sites.remote
        }
        told = {state.pnn: self.silences()}
        for pnn, answer in asked.items():
            found = _unpack(await answer)
            if found is not None:
                told[pnn] = found
        return {pnn: self._off_in(pnn, told) for pnn in lost}

    def _silence(self, pnn: int) -> Silence:
        state = self._state
        if state.nodes[pnn].is_connected:
            since_s = state.membership.excluded_since_s.get(pnn, state.now_s)
            known_ms = profile.watchdog_ms if (profile := state.profiles.get(pnn)) is not None else 0
        else:
            since_s = state.hearing.link_broken_since_s.get(pnn, state.started_s)
            known_ms = self._known_ms.get(pnn, UNKNOWN_WATCHDOG)
        return Silence(max(0, int((state.now_s - since_s) * 1000)), pnn, known_ms)

    def _off_in(self, pnn: int, told: dict[int, Silences]) -> float | None:
        about = {
            teller: entry for teller, found in told.items() for entry in found.entries if entry.pnn == pnn
        }
        # The node that was linked with it last knows its current watchdog.
        known = [entry for entry in about.values() if entry.watchdog_ms != UNKNOWN_WATCHDOG]
        watchdog_ms = min(known, key=lambda entry: entry.since_ms).watchdog_ms if known else 0
        if not watchdog_ms:
            return None
        needed_s = self._state.silence_s + watchdog_ms / 1000 * SLOWER + RESET_S
        if pnn in self._state.sites.remote:
            # Only leaders give it leases.
            sites = self._state.sites
            ended_s = max(sites.leased_until_s.get(pnn, 0.0), sites.inherited_until_s.get(pnn, 0.0))
            return max(0.0, ended_s + needed_s - self._state.now_s)
        silent: list[int] = []
        for teller in sorted(about, key=lambda each: about[each].since_ms, reverse=True):
            silent.append(teller)
            if self._state.agreement.is_met_by(silent):
                # The nodes in `silent` are a majority. So no majority has confirmed the lost node for this
                # long.
                return max(0.0, needed_s - about[teller].since_ms / 1000)
        return None


def _unpack(reply: Reply) -> Silences | None:
    if not reply.is_good:
        return None
    try:
        return Silences.unpack(reply.data)
    except ProtocolError:
        return None
