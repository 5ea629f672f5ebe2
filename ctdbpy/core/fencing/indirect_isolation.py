# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes a node self-fence that only the leader cannot reach. A third node confirms it to the leader.

If one link is cut, the node at its other end is healthy and still has a majority. It keeps its public
addresses and feeds its watchdog, so the leader could only power it off, or wait for ever. Instead the leader
has the other nodes stop confirming its heartbeats. The node then stops serving its addresses, and reports
that in its heartbeats, which the other nodes still receive.

Source: docs/decisions/010.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.inputs import PeerState
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.state import State
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.controls import Control
from ctdbpy.wire.fences import LeftOut

#: How long the other nodes have to answer.
REPLY_TIMEOUT_S: Final = 0.5


class IndirectIsolation:
    """Both sides of the control LEAVE_OUT."""

    def __init__(self, state: State, routing: ControlRouter) -> None:
        self._state = state
        self._routing = routing

    async def isolate(self, lost: int) -> dict[int, LeftOut]:
        """Have the main site isolate a lost node. Returns by pnn the replies of the nodes that reach it."""
        pending = {
            pnn: self._routing.call(pnn, Control.LEAVE_OUT, U32.pack(lost), timeout_s=REPLY_TIMEOUT_S)
            for pnn in self._state.connected()
            if pnn not in (self._state.pnn, lost, *self._state.sites.remote)
        }
        reports = {}
        for pnn, answer in pending.items():
            # An older release refuses the control, which counts as not reaching the node.
            status = (await answer).status
            if status in (LeftOut.HEARD, LeftOut.GIVEN_UP):
                reports[pnn] = LeftOut(status)
        return reports

    def leave_out(self, pnn: int) -> LeftOut:
        """Stop confirming the heartbeats of a node, until the next map or the next leader."""
        state, membership = self._state, self._state.membership
        if not state.nodes[pnn].is_connected:
            return LeftOut.UNHEARD
        membership.exclude({*membership.excluded_since_s, pnn}, state.now_s)
        peer_state = state.liveness.peers.get(pnn)
        if peer_state not in (PeerState.LIVE, PeerState.QUIESCED):
            return LeftOut.UNHEARD
        # The last heartbeat may be from before the node's last recovery. After `heartbeat_timeout_s` a newer
        # one has arrived, or the node would count as silent.
        since_s = max(membership.excluded_since_s[pnn], state.lease.last_pause_s)
        is_recent = state.now_s - since_s > state.heartbeat_timeout_s + state.sites.extra_timeout_s.get(
            pnn, 0.0
        )
        return LeftOut.GIVEN_UP if peer_state is PeerState.QUIESCED and is_recent else LeftOut.HEARD
