# SPDX-License-Identifier: GPL-3.0-or-later
"""Describes the boot of a host that was lost, so that a storage driver spares its next boot and other hosts.

The file system knows a host by its addresses, which all its boots have. But it also knows when each session
began, and a dead host opens none. So the sessions of the lost boot are those from before its last heartbeat.

Source: docs/decisions/029.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ctdbpy.core.effects import LostBoot
from ctdbpy.core.inputs import PeerState
from ctdbpy.core.model.facts import HeartbeatGap
from ctdbpy.core.state import State

#: A host dies within one interval after its last heartbeat. The rest is for requests in flight.
_LAST_INTERVALS: Final = 3
#: The heartbeats of a new boot can end a silence this long before the link of the old boot breaks.
_RELINK_S: Final = 2.0
#: After a pause of this host, its guard reads old heartbeats for at most this long.
_BACKLOG_S: Final = 1.0


def track_silences(state: State) -> None:
    """Keep `state.storage.silences`."""
    liveness, silences = state.liveness, state.storage.silences
    for pnn, peer_state in liveness.peers.items():
        heard_s, last = liveness.quiet_since_s.get(pnn), silences.get(pnn)
        if heard_s is None and peer_state is PeerState.GONE:
            heard_s = state.now_s
        if last is not None and last.ended_s is None:
            last.ended_s = state.now_s if heard_s is None else None
        elif heard_s is not None:
            is_exact = heard_s > state.storage.resumed_s + _BACKLOG_S
            was_closed = peer_state is PeerState.GONE or pnn not in state.linked
            silences[pnn] = HeartbeatGap(heard_s + _margin_s(state), is_exact, was_closed)


def lost_boot(state: State, pnn: int) -> LostBoot:
    """The boot of a node that has no link now."""
    broken_s = state.liveness.link_broken_since_s.get(pnn, state.started_s)
    silence = state.storage.silences.get(pnn)
    if silence is None or (silence.ended_s is not None and silence.ended_s < broken_s - _RELINK_S):
        return _describe(state, pnn, None, broken_s)
    was_closed = broken_s <= silence.began_s <= broken_s + 2 * _margin_s(state)
    return replace(_describe(state, pnn, silence.began_s, silence.began_s), was_closed=was_closed)


def earlier_boot(state: State, pnn: int) -> LostBoot | None:
    """The boot before the one that a node has just told. None if its end is unknown, or long ago."""
    if (silence := state.storage.silences.get(pnn)) is None or not silence.is_exact:
        return None
    # A container may have a boot id of its own. After its restart, the mounts of its host are still in use.
    boot = _describe(state, pnn, silence.began_s, silence.began_s)
    boot = replace(boot, was_closed=silence.was_closed, has_rebooted=True)
    return boot if state.now_s < boot.expires_s else None


def own_earlier_boot(state: State, client_ids: tuple[int, ...]) -> LostBoot:
    """The boots of this host that have left these clients."""
    boot = _describe(state, state.pnn, None, state.now_s)
    return replace(boot, addresses=state.storage.addresses, has_rebooted=True, client_ids=client_ids)


def _margin_s(state: State) -> float:
    return _LAST_INTERVALS * state.tunables.heartbeat_interval / 1000


def _describe(state: State, pnn: int, silent_s: float | None, lost_s: float) -> LostBoot:
    storage = state.storage
    others = {each for other in state.connected() if other != pnn for each in storage.peers.get(other, ())}
    boot = LostBoot(storage.peers.get(pnn, ()), tuple(sorted(others)), silent_s, lost_s + storage.timeout_s)
    return replace(boot, mounts=storage.peer_mounts.get(pnn, ()), lost_s=lost_s)
