# SPDX-License-Identifier: GPL-3.0-or-later
"""A leader that has just gained its quorum starts PauseTolerance anew for the nodes that are missing.

After an outage of the switch or a pause of all hosts, the nodes return some seconds apart. A recovery without
the last one would cost its clients their sessions. The wait also covers the leases that a daemon gave before
it was restarted: they last longer than a restart takes, and the new daemon does not know of them.

Source: docs/decisions/028.
"""

from __future__ import annotations

from collections.abc import Collection

from ctdbpy.core.inputs import PeerState
from ctdbpy.core.leader.recovery_triggers import NodeView
from ctdbpy.core.state import LEAVING, State
from ctdbpy.wire.constants import INVALID_GENERATION


def waits_for_missing(state: State, views: Collection[NodeView], serving: Collection[int]) -> bool:
    """True if a recovery still has to wait for missing nodes.

    serving: the nodes that may serve by the newest map in `views`.
    """
    if not (state.tunables.pause_tolerance and state.policy.uses_leases):
        return False
    missing = {
        node.pnn
        for node in state.main_others()
        if not (node.is_connected or node.flags & LEAVING or _has_ended(state, node.pnn))
    }
    if _knows_newest_map(state, views):
        missing.intersection_update(serving)
    return bool(missing) and state.now_s < _quorum_since_s(state) + state.heartbeat_timeout_s


def _has_ended(state: State, pnn: int) -> bool:
    return state.liveness.peers.get(pnn) is PeerState.GONE or pnn in state.liveness.powered_off


def _knows_newest_map(state: State, views: Collection[NodeView]) -> bool:
    with_map = {view.pnn for view in views if view.generation != INVALID_GENERATION}
    witnesses = state.arbiter.with_witness(with_map)
    has_witnesses = state.policy.leases_from_majority and state.quorum_config.is_met_by(witnesses)
    return bool(state.membership.trusted_generations) or has_witnesses


def _quorum_since_s(state: State) -> float:
    """Since when this node has run, and has been linked to a quorum of the nodes that it reaches now."""
    since_s, nodes = max(state.started_s, state.lease.last_pause_s), [state.pnn]
    for linked_s, pnn in sorted((each, pnn) for pnn, each in state.liveness.linked_since_s.items()):
        if pnn in state.linked and not state.quorum_config.is_met_by(nodes):
            since_s = max(since_s, linked_s)
            nodes.append(pnn)
    if not state.quorum_config.is_met_by(nodes):
        since_s = max(since_s, state.arbiter.reachable_since_s or since_s)
    return since_s
