# SPDX-License-Identifier: GPL-3.0-or-later
"""Which nodes are members of a generation.

The vnnmap names only lmasters. A node without that role owns records and holds a lease like any other. A
follower cannot tell it from a node that the recovery has left out, so the leader announces it.

Source: docs/internals/protocol.md, "Own controls and messages".
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.srvids import SRVID_MEMBERS
from ctdbpy.wire.structures import VnnMap


def announce(state: State, vnnmap: VnnMap, nodes: Collection[int]) -> None:
    """As leader, before SETVNNMAP: tell the nodes of the recovery who they are, if the map omits some."""
    if set(nodes) <= set(vnnmap.map):
        return
    members = state.membership.announced[state.pnn] = VnnMap(vnnmap.generation, tuple(nodes))
    for pnn in nodes:
        if pnn != state.pnn:
            state.send_message(pnn, SRVID_MEMBERS, members.pack())


def listen(state: State) -> None:
    """Start to listen for the announcements of leaders."""
    state.listen(SRVID_MEMBERS, partial(_on_announcement, state))


def announced_members(state: State, leader: int, vnnmap: VnnMap) -> set[int]:
    """The nodes that `leader` has named as members. No other node may keep its lease."""
    members = set(vnnmap.map)
    announced = state.membership.announced.get(leader)
    if announced is not None and announced.generation == vnnmap.generation:
        members.update(pnn for pnn in announced.map if state.peer(pnn) is not None)
    return members


def presumed_members(state: State, leader: int) -> set[int]:
    """The nodes that may be members although `leader` has not named them.

    A leader without a profile runs ctdbd: it recovers all active nodes, and announces
    nothing. A node that has the lmaster role and is not in the map has connected too late for that.
    """
    if leader in state.profiles:
        return set()
    lmasters = {pnn for pnn, profile in state.profiles.items() if profile.get("lmaster") != "no"}
    return set(state.main_active()) - lmasters


def _on_announcement(state: State, source: int, data: bytes) -> None:
    if state.peer(source) is None:
        return
    try:
        state.membership.announced[source] = VnnMap.unpack(data)
    except ProtocolError as reason:
        state.log(LogLevel.WARNING, f"list of members from node {source} dropped: {reason}")
