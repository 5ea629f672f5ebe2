# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about nodes: the node map, flags, bans, the nodes file."""

from __future__ import annotations

from functools import lru_cache

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler
from ctdbpy.core.messaging.requests import OK, Reply, Request, refuse
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import BanState, NodeEntry, NodeFlagChange, NodeMap, SockAddr

_NONE = NodeFlag(0)


def _nodemap(components: Components, _request: Request, _value: None) -> Reply:
    rows = tuple((node.pnn, node.flags, node.address) for node in components.state.nodes)
    return Reply(data=_packed_nodemap(rows))


@lru_cache(maxsize=1)
def _packed_nodemap(rows: tuple[tuple[int, NodeFlag, str], ...]) -> bytes:
    """Cached: the leader requests the node map every second, and it seldom changes."""
    return NodeMap(tuple(NodeEntry(pnn, int(flags), SockAddr(where)) for pnn, flags, where in rows)).pack()


def _modify_flags(components: Components, request: Request, change: NodeFlagChange) -> Reply:
    return OK if components.flags.modify(change, request.pnn) else refuse(f"there is no node {change.pnn}")


def _stop(components: Components, request: Request, _value: None) -> Reply:
    components.flags.change_own(
        NodeFlag.STOPPED, _NONE, f"stopped: {components.self_reports.asked_by(request)}"
    )
    return OK


def _continue(components: Components, request: Request, _value: None) -> Reply:
    components.flags.change_own(
        _NONE, NodeFlag.STOPPED, f"continued: {components.self_reports.asked_by(request)}"
    )
    return OK


def _disable(components: Components, request: Request, _value: None) -> Reply:
    reason = f"disabled: {components.self_reports.asked_by(request)}"
    components.flags.change_own(NodeFlag.PERMANENTLY_DISABLED, _NONE, reason)
    return OK


def _enable(components: Components, request: Request, _value: None) -> Reply:
    reason = f"enabled: {components.self_reports.asked_by(request)}"
    components.flags.change_own(_NONE, NodeFlag.PERMANENTLY_DISABLED, reason)
    return OK


def _set_ban(components: Components, request: Request, wanted: BanState) -> Reply:
    if wanted.pnn != components.state.pnn:
        return refuse(f"cannot ban node {wanted.pnn}: this is node {components.state.pnn}")
    state = components.state
    waits_for = request.pnn if components.self_reports.has_to_wait(request) else None
    why = components.self_reports.asked_by(request)
    by_daemon = request.client is None and not request.control.client_id
    if by_daemon and request.pnn not in (state.leader, state.pnn):
        # Otherwise two nodes that both claim to lead would ban each other.
        return refuse(f"cannot be banned by node {request.pnn}: it does not lead node {state.pnn}")
    components.flags.ban(wanted.time_s, why, waits_for=waits_for)
    return OK


def _ban(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=components.flags.ban_state.pack())


async def _reload(components: Components, _request: Request, _value: None) -> Reply:
    reason = await components.reload_nodes()
    return refuse(f"cannot reload the nodes file: {reason}") if reason else OK


async def _nodes_file(components: Components, _request: Request, _value: None) -> Reply:
    read = await components.links.read_file(is_reload=False)
    if read.error:
        return refuse(f"cannot read the nodes file: {read.error}")
    nodes = (
        NodeEntry(
            node.pnn,
            int(NodeFlag.DELETED) if node.deleted else 0,
            SockAddr("0.0.0.0" if node.deleted else node.address),
        )
        for node in read.nodes
    )
    return Reply(data=NodeMap(tuple(nodes)).pack())


HANDLERS: dict[Control, Handler] = {
    Control.GET_NODEMAP: _nodemap,
    Control.MODIFY_FLAGS: _modify_flags,
    Control.STOP_NODE: _stop,
    Control.CONTINUE_NODE: _continue,
    Control.DISABLE_NODE: _disable,
    Control.ENABLE_NODE: _enable,
    Control.SET_BAN_STATE: _set_ban,
    Control.GET_BAN_STATE: _ban,
    Control.RELOAD_NODES_FILE: _reload,
    Control.GET_NODES_FILE: _nodes_file,
}
