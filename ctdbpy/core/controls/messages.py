# SPDX-License-Identifier: GPL-3.0-or-later
"""Requests that tools and other nodes send as messages, not as controls.

Upstream's tools send them to a separate recovery daemon. Here the node itself answers.

Source: docs/reference 5.8.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ctdbpy.core import progress
from ctdbpy.core.components import Components
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership import members
from ctdbpy.errors import ProtocolError
from ctdbpy.wire import srvids
from ctdbpy.wire.codecs import I32, U32, Codec, StructureCodec
from ctdbpy.wire.constants import BROADCAST_CONNECTED
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import DisableMessage, NodeFlagChange, SrvidMessage

#: The answer if recoveries cannot be disabled now, because one is in progress: -EAGAIN.
_EAGAIN: Final = -11


def listen(components: Components) -> None:
    """Start to listen for these messages."""
    components.state.listen(srvids.SRVID_RECOVERY_WANTED, components.monitor.on_recovery_request)
    members.listen(components.state)
    progress.listen(components.state)
    components.continuity.begin()
    components.remote_processes.begin()
    for srvid, (codec, handler) in _HANDLERS.items():
        components.state.listen(srvid, _make_listener(components, srvid, codec, handler))


def _make_listener(
    components: Components, srvid: int, codec: Codec[Any] | None, handler: Callable[[Components, Any], None]
) -> Callable[[int, bytes], None]:
    def on_message(pnn: int, data: bytes) -> None:
        try:
            value = None if codec is None else codec.unpack(data)
        except ProtocolError as reason:
            components.state.log(LogLevel.WARNING, f"message {srvid:#x} of node {pnn} dropped: {reason}")
            return
        handler(components, value)

    return on_message


def _banning(components: Components, pnn: int) -> None:
    """A node that leads a takeover run reports the node that made it fail."""
    if components.state.is_leader:
        components.bans.add_credits(pnn, components.bans.severe_credits, "a takeover run failed on it")


def _takeover_run(components: Components, message: SrvidMessage) -> None:
    components.takeovers.request(message)


def _failback_now(components: Components, message: SrvidMessage) -> None:
    components.takeovers.request(message, is_forced=True)


def _disable_takeover_runs(components: Components, message: DisableMessage) -> None:
    components.takeovers.disable(message.timeout_s)
    _send_reply(components, message, components.state.pnn)


def _disable_recoveries(components: Components, message: DisableMessage) -> None:
    async def disable() -> None:
        done = await components.monitor.disable_recoveries(message.timeout_s)
        _send_reply(components, message, components.state.pnn if done else _EAGAIN)

    components.runner.spawn("disable recoveries", disable())


def _disable_ip_check(components: Components, seconds: int) -> None:
    components.takeovers.disable(seconds, softly=True)


def _memory_dump(components: Components, message: SrvidMessage) -> None:
    components.state.send_message(message.pnn, message.srvid, components.memory_report().encode() + b"\0")


def _push_flags(components: Components, change: NodeFlagChange) -> None:
    """A node or tool has changed a node's flags: tell all nodes."""
    node = components.state.peer(change.pnn)
    if node is None:
        return
    if change.pnn == components.state.pnn:
        change = NodeFlagChange(change.pnn, int(node.flags), change.old_flags)
    components.routing.send_noreply(BROADCAST_CONNECTED, Control.MODIFY_FLAGS, change.pack())


def _reload_nodes(components: Components, _nothing: None) -> None:
    components.routing.send_noreply(components.state.pnn, Control.RELOAD_NODES_FILE)


def _rebalance(components: Components, pnn: int) -> None:
    """A node has new public addresses configured. Start a takeover run that may give it some of them."""
    if components.state.peer(pnn) is not None:
        components.takeovers.rebalance(pnn)


def _remote_lost(components: Components, pnn: int) -> None:
    components.remote_nodes.on_lost(pnn, "its link to another member broke")


def _nfs_port(components: Components, port: int) -> None:
    if 0 < port < 1 << 16:
        components.state.nfs_port = port


def _send_reply(components: Components, message: DisableMessage, result: int) -> None:
    if message.srvid:
        components.state.send_message(message.pnn, message.srvid, I32.pack(result))


_HANDLERS: Final[dict[int, tuple[Codec[Any] | None, Callable[[Components, Any], None]]]] = {
    srvids.SRVID_BANNING: (U32, _banning),
    srvids.SRVID_TAKEOVER_RUN: (StructureCodec[Any](SrvidMessage), _takeover_run),
    srvids.SRVID_FAILBACK_NOW: (StructureCodec[Any](SrvidMessage), _failback_now),
    srvids.SRVID_DISABLE_TAKEOVER_RUNS: (StructureCodec[Any](DisableMessage), _disable_takeover_runs),
    srvids.SRVID_DISABLE_RECOVERIES: (StructureCodec[Any](DisableMessage), _disable_recoveries),
    srvids.SRVID_DISABLE_IP_CHECK: (U32, _disable_ip_check),
    srvids.SRVID_MEM_DUMP: (StructureCodec[Any](SrvidMessage), _memory_dump),
    srvids.SRVID_PUSH_NODE_FLAGS: (StructureCodec[Any](NodeFlagChange), _push_flags),
    srvids.SRVID_RELOAD_NODES: (None, _reload_nodes),
    srvids.SRVID_REBALANCE_NODE: (U32, _rebalance),
    srvids.SRVID_REMOTE_LOST: (U32, _remote_lost),
    srvids.SRVID_NFS_PORT: (U32, _nfs_port),
}
