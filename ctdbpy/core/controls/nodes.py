# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about nodes: the node map, flags, bans, the nodes file."""

from __future__ import annotations

from functools import lru_cache

from ctdbpy.conditions import codes
from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler
from ctdbpy.core.membership.flags import AutomaticBan
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest, refuse
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import BanState, NodeEntry, NodeFlagChange, NodeMap, SockAddr

_NO_FLAGS = NodeFlag(0)


def _get_nodemap(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    rows = tuple((node.pnn, node.flags, node.address) for node in components.state.nodes)
    return ControlReply(data=_packed_nodemap(rows))


@lru_cache(maxsize=1)
def _packed_nodemap(rows: tuple[tuple[int, NodeFlag, str], ...]) -> bytes:
    """Cached: the leader requests the node map every second, and it seldom changes."""
    return NodeMap(
        tuple(NodeEntry(pnn, int(flags), SockAddr(address)) for pnn, flags, address in rows)
    ).pack()


def _modify_flags(components: Components, request: ControlRequest, change: NodeFlagChange) -> ControlReply:
    return OK if components.flags.modify(change, request.pnn) else refuse(f"there is no node {change.pnn}")


def _change_flags(verb: str, *, add: NodeFlag = _NO_FLAGS, remove: NodeFlag = _NO_FLAGS) -> Handler:
    def handle(components: Components, request: ControlRequest, _value: None) -> ControlReply:
        requester = components.flag_reasons.pop_attribution(request)
        reason = codes.REQUESTED(requester=requester) if add else codes.NOTE(text=f"{verb}: {requester}")
        if (add | remove) & NodeFlag.PERMANENTLY_DISABLED:
            components.backend.set_draining(request.control.opcode == Control.DRAIN_NODE)
        components.flags.change_own(add, remove, reason)
        return OK

    return handle


def _set_ban(components: Components, request: ControlRequest, ban: BanState) -> ControlReply:
    if ban.pnn != components.state.pnn:
        return refuse(f"cannot ban node {ban.pnn}: this is node {components.state.pnn}")
    state = components.state
    cause, reason = components.flag_reasons.ban_cause(request.pnn)
    why = components.flag_reasons.pop_attribution(request)
    by_daemon = request.client is None and not request.control.client_id
    if by_daemon and request.pnn not in (state.leader, state.pnn):
        # Otherwise two nodes that both claim to lead would ban each other.
        return refuse(f"cannot be banned by node {request.pnn}: it does not lead node {state.pnn}")
    automatic = AutomaticBan(cause, request.pnn, state.leadership.term, reason) if by_daemon else None
    components.flags.ban(ban.time_s, why, automatic)
    return OK


def _get_ban(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=components.flags.ban_state.pack())


async def _reload(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    reason = await components.reload_nodes()
    return refuse(f"cannot reload the nodes file: {reason}") if reason else OK


async def _get_nodes_file(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    result = await components.links.read_file(is_reload=False)
    if result.error:
        return refuse(f"cannot read the nodes file: {result.error}")
    nodes = (
        NodeEntry(
            node.pnn,
            int(NodeFlag.DELETED) if node.deleted else 0,
            SockAddr("0.0.0.0" if node.deleted else node.address),
        )
        for node in result.nodes
    )
    return ControlReply(data=NodeMap(tuple(nodes)).pack())


HANDLERS: dict[Control, Handler] = {
    Control.GET_NODEMAP: _get_nodemap,
    Control.MODIFY_FLAGS: _modify_flags,
    Control.STOP_NODE: _change_flags("stopped", add=NodeFlag.STOPPED),
    Control.CONTINUE_NODE: _change_flags("continued", remove=NodeFlag.STOPPED),
    Control.DISABLE_NODE: _change_flags("disabled", add=NodeFlag.PERMANENTLY_DISABLED),
    Control.DRAIN_NODE: _change_flags("disabled", add=NodeFlag.PERMANENTLY_DISABLED),
    Control.ENABLE_NODE: _change_flags("enabled", remove=NodeFlag.PERMANENTLY_DISABLED),
    Control.SET_BAN_STATE: _set_ban,
    Control.GET_BAN_STATE: _get_ban,
    Control.RELOAD_NODES_FILE: _reload,
    Control.GET_NODES_FILE: _get_nodes_file,
}
