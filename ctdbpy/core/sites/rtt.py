# SPDX-License-Identifier: GPL-3.0-or-later
"""Measures the RTT to remote nodes, so that they get more time before they count as lost.

The confirmation of a heartbeat comes back after a round trip, so a lease is longer by up to that much. Nodes
of the main site do not measure each other: their timeouts are the same as without sites.
"""

from __future__ import annotations

from collections import deque
from statistics import median_low
from typing import Final

from ctdbpy.core.membership.flags import Flags
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Procedure, Runner
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import NodeFlagChange, NodeMap

#: How often a node is measured, and how many samples count.
INTERVAL_S: Final = 1.0
SAMPLES: Final = 9
#: The maximum extra timeout, and that of a node that was not measured yet. A new leader relies on this limit.
EXTRA_MAX_S: Final = 1.5
#: The extra timeout changes in steps of this length. It falls by one step at a time, so leases that were
#: given before still end before the node counts as lost.
STEP_S: Final = 0.01
#: With up to this many samples it falls at once. One lost packet on a new link would otherwise lengthen
#: leases for a minute.
WARMUP_SAMPLES: Final = 5


class RttMonitor:
    """Keeps `rtt_s` and `extra_timeout_s` of `state.sites`."""

    def __init__(self, state: State, runner: Runner, routing: ControlRouter, flags: Flags) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self._flags = flags
        self._measuring: dict[int, Procedure[None]] = {}
        self._last_remote: frozenset[int] | None = None

    def reconcile(self) -> None:
        """Measure each node as long as it is connected, if it or this node is remote."""
        state, sites = self._state, self._state.sites
        if sites.remote is not self._last_remote:
            self._last_remote = sites.remote
            remote_peers = [node.pnn for node in state.others() if node.is_remote or state.own.is_remote]
            sites.extra_timeout_s = {pnn: sites.extra_timeout_s.get(pnn, EXTRA_MAX_S) for pnn in remote_peers}
            sites.rtt_s = {pnn: each for pnn, each in sites.rtt_s.items() if pnn in remote_peers}
            state.records.set_remote_peers(tuple(remote_peers))
        targets = state.linked.intersection(sites.extra_timeout_s)
        for pnn in sorted(targets ^ self._measuring.keys()):
            if pnn in targets:
                self._measuring[pnn] = self._runner.spawn(f"measure node {pnn}", self._measure(pnn))
            else:
                self._measuring.pop(pnn).cancel()

    async def _measure(self, pnn: int) -> None:
        state = self._state
        samples: deque[float] = deque(maxlen=SAMPLES)
        while True:
            began_s = state.now_s
            reply = await self._routing.call(pnn, Control.GET_NODEMAP)
            if reply.is_good and pnn in state.sites.extra_timeout_s:
                samples.append(state.now_s - began_s)
                self._update_estimate(pnn, samples)
                self._learn_flags(pnn, reply.data)
            await self._runner.sleep(INTERVAL_S)

    def _update_estimate(self, pnn: int, samples: deque[float]) -> None:
        state, sites = self._state, self._state.sites
        # On a busy link, half of the answers may wait behind a lost packet. Heartbeats do not. So the slow
        # RTT is estimated from the fastest quarter of the samples.
        fastest_s, quartile_s = min(samples), sorted(samples)[len(samples) // 4]
        extra_s = min(2 * quartile_s - fastest_s + STEP_S, EXTRA_MAX_S)
        if len(samples) > WARMUP_SAMPLES:
            extra_s = max(extra_s, sites.extra_timeout_s[pnn] - STEP_S)
        elif pnn in sites.leased and extra_s < sites.extra_timeout_s[pnn] - STEP_S:
            until_s = state.now_s + state.heartbeat_timeout_s + sites.extra_timeout_s[pnn]
            sites.inherited_until_s[pnn] = max(sites.inherited_until_s.get(pnn, 0.0), until_s)
        sites.rtt_s[pnn] = median_low(samples)
        sites.extra_timeout_s[pnn] = max(round(extra_s / STEP_S), 1) * STEP_S

    def _learn_flags(self, pnn: int, nodemap: bytes) -> None:
        """Take the node's flags from its answer. The leader spreads flags only within the main site."""
        try:
            nodes = NodeMap.unpack(nodemap).nodes
        except ProtocolError:
            return
        for node in nodes:
            if node.pnn == pnn:
                self._flags.modify(NodeFlagChange(pnn, int(node.flags), 0), pnn)
