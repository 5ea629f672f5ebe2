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

from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.quorum import ARBITER
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.controls import Control
from ctdbpy.wire.fences import UNKNOWN_WATCHDOG, Silence, Silences

#: A watchdog's clock may be slower than ours by this factor, and a kernel takes a moment to reset.
CLOCK_DRIFT_FACTOR: Final = 1.05
RESET_DELAY_S: Final = 0.5
#: How long the others have to answer. One that does not is asked again.
REPLY_TIMEOUT_S: Final = 0.5


class Watchdogs:
    """Knows which nodes have a watchdog, and finds out when it has certainly fired."""

    def __init__(self, state: State, routing: ControlRouter) -> None:
        self._state = state
        self._routing = routing
        #: By pnn: the timeout of the watchdog that the node had when its link broke, 0 if it had none.
        self.timeouts_ms: dict[int, int] = {}

    def link_down(self, pnn: int) -> None:
        """Remember the node's watchdog timeout. Call this before its profile is dropped."""
        node = self._state.peer(pnn)
        if pnn != self._state.pnn and node is not None and node.is_connected:
            profile = self._state.profiles.get(pnn)
            self.timeouts_ms[pnn] = profile.watchdog_ms if profile is not None else 0

    def timeout_ms(self, pnn: int) -> int:
        """The timeout of a lost node's watchdog: 0 if it has none, or UNKNOWN_WATCHDOG."""
        return self.timeouts_ms.get(pnn, UNKNOWN_WATCHDOG)

    def silences(self) -> Silences:
        """For how long this node has not confirmed the leases of the others."""
        return Silences(tuple(self._silence(node.pnn) for node in self._state.others()))

    async def time_until_reset(self, lost: tuple[int, ...]) -> dict[int, float | None]:
        """How many seconds it takes until each of these nodes is certainly off. None: it has no watchdog."""
        state = self._state
        if not state.policy.leases_from_majority:
            # The leader needs no confirmations where the cluster lock decides.
            return {}
        if not state.config.watchdog_ms and not any(self.timeouts_ms.get(pnn) for pnn in lost):
            return {}
        pending = {
            pnn: self._routing.call(pnn, Control.GET_SILENCES, timeout_s=REPLY_TIMEOUT_S)
            for pnn in state.connected()
            if pnn != state.pnn and pnn not in state.sites.remote
        }
        reports = {state.pnn: self.silences()}
        for pnn, answer in pending.items():
            report = _unpack(await answer)
            if report is not None:
                reports[pnn] = report
        return {pnn: self._time_until_reset(pnn, reports) for pnn in lost}

    def _silence(self, pnn: int) -> Silence:
        state = self._state
        if state.nodes[pnn].is_connected:
            since_s = state.membership.excluded_since_s.get(pnn, state.now_s)
            timeout_ms = profile.watchdog_ms if (profile := state.profiles.get(pnn)) is not None else 0
        else:
            since_s = state.liveness.link_broken_since_s.get(pnn, state.started_s)
            timeout_ms = self.timeout_ms(pnn)
        return Silence(max(0, int((state.now_s - since_s) * 1000)), pnn, timeout_ms)

    def _time_until_reset(self, pnn: int, reports: dict[int, Silences]) -> float | None:
        by_reporter = {
            reporter: entry
            for reporter, report in reports.items()
            for entry in report.entries
            if entry.pnn == pnn
        }
        # The node that was linked with it last knows its current watchdog.
        known = [entry for entry in by_reporter.values() if entry.watchdog_ms != UNKNOWN_WATCHDOG]
        watchdog_ms = min(known, key=lambda entry: entry.since_ms).watchdog_ms if known else 0
        if not watchdog_ms:
            return None
        needed_s = self._state.heartbeat_timeout_s + watchdog_ms / 1000 * CLOCK_DRIFT_FACTOR + RESET_DELAY_S
        if pnn in self._state.sites.remote:
            # Only leaders give it leases.
            sites = self._state.sites
            ended_s = max(sites.leased_until_s.get(pnn, 0.0), sites.inherited_until_s.get(pnn, 0.0))
            return max(0.0, ended_s + needed_s - self._state.now_s)
        silent_s = {reporter: entry.since_ms / 1000 for reporter, entry in by_reporter.items()}
        if (state := self._state).arbiter.has_vote:
            # The lost node's vote had ended before this one began.
            silent_s[ARBITER] = state.now_s - state.arbiter.vote_since_s + state.heartbeat_timeout_s
        silent: list[int] = []
        for reporter in sorted(silent_s, key=silent_s.__getitem__, reverse=True):
            silent.append(reporter)
            if self._state.quorum_config.is_met_by(silent):
                # The nodes in `silent` are a majority. So no majority has confirmed the lost node for this
                # long.
                return max(0.0, needed_s - silent_s[reporter])
        return None


def _unpack(reply: ControlReply) -> Silences | None:
    if not reply.is_good:
        return None
    try:
        return Silences.unpack(reply.data)
    except ProtocolError:
        return None
