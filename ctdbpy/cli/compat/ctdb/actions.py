# SPDX-License-Identifier: GPL-3.0-or-later
"""Commands of `ctdb` that change nodes or have the cluster do something."""

from __future__ import annotations

import errno
from contextlib import suppress

from ctdbpy.cli.compat.ctdb.nodes_file import nodes_file
from ctdbpy.cli.compat.ctdb.tool import CommandFailed, Tool, parse_number, warn
from ctdbpy.client.connection import NoDaemon, TimeUp
from ctdbpy.client.nodes import connected
from ctdbpy.client.quorum import why_no_quorum, why_not_reload
from ctdbpy.config.schema.nodes import ConfiguredNode
from ctdbpy.errors import ClientError
from ctdbpy.maintenance import records
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.nodes import BanState, NodeMap
from ctdbpy.wire.srvids import SRVID_DISABLE_RECOVERIES


def do_disable(tool: Tool) -> None:
    _set_flag(tool, Control.DISABLE_NODE, NodeFlag.PERMANENTLY_DISABLED, "disabled", "disable node")


def do_enable(tool: Tool) -> None:
    _clear_flag(tool, Control.ENABLE_NODE, NodeFlag.PERMANENTLY_DISABLED, "disabled", "enable node")


def do_stop(tool: Tool) -> None:
    _set_flag(tool, Control.STOP_NODE, NodeFlag.STOPPED, "stopped", "stop node")


def do_continue(tool: Tool) -> None:
    _clear_flag(tool, Control.CONTINUE_NODE, NodeFlag.STOPPED, "stopped", "continue stopped node")


def do_ban(tool: Tool, text: str) -> None:
    if _has_flag(tool, NodeFlag.BANNED):
        warn(f"Node {tool.cmd_pnn} is already banned")
        return
    seconds = parse_number(text)
    if seconds is None:
        raise CommandFailed(errno.EINVAL)
    if seconds & 0xFFFFFFFF == 0:
        raise CommandFailed(errno.EINVAL, "Ban time cannot be zero")
    ban = BanState(tool.cmd_pnn, seconds & 0xFFFFFFFF)
    _set_flag(tool, Control.SET_BAN_STATE, NodeFlag.BANNED, "banned", "ban node", ban)


def do_unban(tool: Tool) -> None:
    ban = BanState(tool.cmd_pnn, 0)
    _clear_flag(tool, Control.SET_BAN_STATE, NodeFlag.BANNED, "banned", "unban node", ban)


def do_shutdown(tool: Tool) -> None:
    is_local = tool.cmd_pnn == tool.pnn
    # The daemon sends no reply. If it is this node's, the connection closes when it exits.
    tool.connection.tell(Control.SHUTDOWN, destnode=tool.cmd_pnn)
    if is_local:
        with suppress(NoDaemon):
            while True:
                with suppress(TimeUp):
                    tool.connection.receive()


def do_recover(tool: Tool) -> None:
    with tool.on_error("Failed to set recovery mode active"):
        tool.all_nodes.recover(tool.cmd_pnn)


def do_ipreallocate(tool: Tool) -> None:
    tool.all_nodes.take_over()


do_sync = do_ipreallocate


# -- flags ------------------------------------------------------------------------------------------


def _has_flag(tool: Tool, flag: NodeFlag) -> bool:
    return bool(tool.find_node(tool.cmd_pnn).flags & flag)


def _set_flag(
    tool: Tool, opcode: Control, flag: NodeFlag, state: str, verb: str, value: object = None
) -> None:
    if _has_flag(tool, flag):
        warn(f"Node {tool.cmd_pnn} is already {state}")
        return
    _change_flag(tool, opcode, flag, verb, value, are_set=True)


def _clear_flag(
    tool: Tool, opcode: Control, flag: NodeFlag, state: str, verb: str, value: object = None
) -> None:
    if not _has_flag(tool, flag):
        warn(f"Node {tool.cmd_pnn} is not {state}")
        return
    _change_flag(tool, opcode, flag, verb, value, are_set=False)
    try:
        records.end(tool.all_nodes.connection, tool.cmd_pnn)
    except ClientError as error:
        warn(str(error))


def _change_flag(
    tool: Tool, opcode: Control, flag: NodeFlag, verb: str, value: object, *, are_set: bool
) -> None:
    with tool.on_error(f"Failed to {verb} {tool.cmd_pnn}"):
        tool.ask(opcode, value)
    tool.all_nodes.wait_for_flags(tool.cmd_pnn, flag, are_set=are_set)
    tool.all_nodes.take_over()


# -- the nodes file ---------------------------------------------------------------------------------


def do_reloadnodes(tool: Tool, *_ignored: str) -> int:
    configured = nodes_file()
    for node in tool.nodes:
        if node.flags & NodeFlag.DISCONNECTED:
            continue
        with tool.on_error(f"ERROR: Failed to get nodes file from node {node.pnn}"):
            nodemap: NodeMap = tool.ask(Control.GET_NODES_FILE, pnn=node.pnn)
        if not _same_nodes(configured, nodemap):
            raise CommandFailed(
                1, f"ERROR: Nodes file on node {node.pnn} differs from current node ({tool.pnn})"
            )
    if not _check_changes(tool, configured):
        warn("No change in nodes file, skipping unnecessary reload")
        return 0
    members = [node.pnn for node in configured if not node.deleted]
    if problem := why_not_reload(tool.connection, tool.nodes, members):
        raise CommandFailed(1, f"ERROR: Nodes will not be reloaded: {problem}")
    reachable = connected(tool.nodes)
    with tool.on_error("Failed to disable recoveries"):
        tool.all_nodes.hold_up(SRVID_DISABLE_RECOVERIES, reachable, 2 * tool.options.timelimit_s)
    replies = tool.connection.controls(Control.RELOAD_NODES_FILE, nodes=reachable)
    failed = [pnn for pnn in reachable if pnn not in replies or replies[pnn].status != 0]
    for pnn in failed:
        warn(f"Node {pnn} failed to reload nodes")
    if failed:
        warn("You MUST fix failed nodes manually!")
    with tool.on_error("Failed to enable recoveries"):
        tool.all_nodes.hold_up(SRVID_DISABLE_RECOVERIES, reachable, 0)
    if problem := why_no_quorum(tool.connection, tool.nodes):
        warn(f"WARNING: No node serves: {problem}")
    return 0


def _same_nodes(configured: tuple[ConfiguredNode, ...], nodemap: NodeMap) -> bool:
    return [(node.pnn, node.deleted, node.address) for node in configured] == [
        (node.pnn, bool(node.flags & NodeFlag.DELETED), node.address.host) for node in nodemap.nodes
    ]


def _check_changes(tool: Tool, configured: tuple[ConfiguredNode, ...]) -> bool:
    """Print what the nodes file changes. Returns whether there is a change.

    Raises CommandFailed for changes that are not allowed.
    """
    is_changed = False
    has_error = False
    for node in tool.nodes:
        if node.pnn >= len(configured):
            warn(f"Node {node.pnn} ({node.address.host}) missing from nodes file")
            has_error = True
            continue
        new = configured[node.pnn]
        was_deleted, is_disconnected = node.flags & NodeFlag.DELETED, node.flags & NodeFlag.DISCONNECTED
        if not was_deleted and not new.deleted:
            if node.address.host != new.address:
                was, now = node.address.host, new.address
                warn(f"Node {node.pnn} has changed IP address (was {was}, now {now})")
                has_error = True
            elif is_disconnected:
                warn(f"WARNING: Node {node.pnn} is disconnected. You MUST fix this node manually!")
        elif new.deleted and not was_deleted:
            print(f"Node {node.pnn} is DELETED")
            is_changed = True
            if not is_disconnected:
                warn(f"ERROR: Node {node.pnn} is still connected")
                has_error = True
        elif was_deleted and not new.deleted:
            print(f"Node {node.pnn} is UNDELETED")
            is_changed = True
    if has_error:
        raise CommandFailed(1, "ERROR: Nodes will not be reloaded due to previous error")
    for new in configured[len(tool.nodes) :]:
        print(f"Node {new.pnn} is NEW")
        is_changed = True
    return is_changed
