# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon of a node: its process, its clients, and its list of nodes."""

from __future__ import annotations

from dataclasses import dataclass

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.configuration.rollout import check_reload_to_two_nodes
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import why_no_quorum, why_not_reload
from ctdbpy.client.targets import resolve_node
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import NodeFlag, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.misc import PidSrvid
from ctdbpy.wire.nodes import NodeEntry, NodeMap
from ctdbpy.wire.srvids import SRVID_DISABLE_RECOVERIES


@dataclass(frozen=True, slots=True)
class DaemonState(Answer):
    """The run state of a daemon: `INIT`, `SETUP`, `FIRST_RECOVERY`, `STARTUP`, `RUNNING` or `SHUTDOWN`."""

    node: int
    run_state: str
    name: str | None = None


@dataclass(frozen=True, slots=True)
class DaemonPid(Answer):
    """The process id of a node's daemon."""

    node: int
    pid: int
    name: str | None = None


@dataclass(frozen=True, slots=True)
class ClientProcess(Answer):
    """Whether a process is a client of a node's daemon."""

    node: int
    process: int
    exists: bool
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Reloaded(Answer):
    """The result of reloading the nodes file, with a description of each change."""

    done: str
    changes: tuple[str, ...] = ()


@command("Nodes", Role.VIEW)
def runstate(cluster: Cluster, *, node: int | None = None) -> DaemonState:
    """Show the run state of a node's daemon."""
    pnn = resolve_node(cluster.connection, node)
    return DaemonState(pnn, RunState(cluster.connection.ask(Control.GET_RUNSTATE, destnode=pnn)).name)


@command("Nodes", Role.VIEW)
def pid(cluster: Cluster, *, node: int | None = None) -> DaemonPid:
    """Show the process id of a node's daemon."""
    pnn = resolve_node(cluster.connection, node)
    return DaemonPid(pnn, cluster.connection.control(Control.GET_PID, destnode=pnn).status)


@command("Nodes", Role.VIEW)
def process(cluster: Cluster, *, process: int, srvid: int = 0, node: int | None = None) -> ClientProcess:
    """Check whether a process is a client of a node's daemon.

    Args:
        srvid: If not 0, also check that the process has registered this srvid.
    """
    pnn = resolve_node(cluster.connection, node)
    if srvid:
        reply = cluster.connection.control(Control.CHECK_PID_SRVID, PidSrvid(process, srvid), destnode=pnn)
    else:
        reply = cluster.connection.control(Control.PROCESS_EXISTS, process, destnode=pnn)
    return ClientProcess(pnn, process, reply.status == 0)


@command("Nodes", Role.ADMINISTER, audit=("nodes/all", "reloaded"))
def reload(cluster: Cluster, *, dry_run: bool = False) -> Reloaded:
    """Reload the nodes file on all nodes, after checking that it is the same everywhere.

    Args:
        dry_run: Only report what would change.
    """
    entries = cluster.nodes()
    reachable = connected(entries)
    files = cluster.everywhere(Control.GET_NODES_FILE, None, reachable)
    new_map = files[cluster.connection.pnn]
    assert isinstance(new_map, NodeMap)
    for pnn, theirs in files.items():
        if theirs != new_map:
            raise ClientError(f"cannot reload the nodes: the file of node {pnn} differs from this node's")
    changes = tuple(_describe_changes(entries, new_map))
    if not changes:
        return Reloaded("the nodes file has no changes")
    members = [node.pnn for node in new_map.nodes if not node.flags & NodeFlag.DELETED]
    if problem := why_not_reload(cluster.connection, entries, members):
        raise ClientError(f"cannot reload the nodes, nothing was changed: {problem}")
    if len(members) == 2:
        was_alone = sum(not node.flags & NodeFlag.DELETED for node in entries) == 1
        check_reload_to_two_nodes(cluster.connection, was_alone=was_alone)
    if dry_run:
        return Reloaded("nothing was changed", changes)
    seconds = 2 * int(cluster.connection.timeout_s)
    cluster.hold_up(SRVID_DISABLE_RECOVERIES, reachable, seconds)
    try:
        cluster.everywhere(Control.RELOAD_NODES_FILE, None, reachable)
    finally:
        cluster.hold_up(SRVID_DISABLE_RECOVERIES, reachable, 0)
    done = "the nodes are loaded again: " + "; ".join(changes)
    if problem := why_no_quorum(cluster.connection, entries):
        done += f"; no node serves yet: {problem}"
    return Reloaded(done, changes)


def _describe_changes(before: tuple[NodeEntry, ...], new_map: NodeMap) -> list[str]:
    """Describe the changes in the nodes file. Raises ClientError for changes that are not allowed."""
    if len(new_map.nodes) < len(before):
        raise ClientError(
            f"cannot reload the nodes: the file has {len(new_map.nodes)} lines for {len(before)} nodes; "
            "to delete a node, put a # before its address and keep the line"
        )
    changes = []
    for node, new in zip(before, new_map.nodes, strict=False):
        was_deleted, is_deleted = bool(node.flags & NodeFlag.DELETED), bool(new.flags & NodeFlag.DELETED)
        if is_deleted and not was_deleted:
            if not node.flags & NodeFlag.DISCONNECTED:
                raise ClientError(
                    f"cannot reload the nodes: node {node.pnn} is deleted in the new list "
                    "but is still running; shut it down first"
                )
            changes.append(f"node {node.pnn} {node.address} is deleted")
        elif was_deleted and not is_deleted:
            changes.append(f"node {new.pnn} {new.address} is back")
        elif not was_deleted and node.address != new.address:
            raise ClientError(
                f"cannot reload the nodes: node {node.pnn} is {node.address}, the file says {new.address}; "
                "to give a node another address, put a # before its line and add a new line at the end"
            )
    return changes + [f"node {new.pnn} {new.address} is new" for new in new_map.nodes[len(before) :]]
