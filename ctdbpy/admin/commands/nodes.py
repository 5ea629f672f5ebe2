# SPDX-License-Identifier: GPL-3.0-or-later
"""Nodes: show their states, take them out of service, and bring them back."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from ctdbpy.admin import drain as draining
from ctdbpy.admin.commands.answers import Answer, Done, known
from ctdbpy.admin.commands.states import NodeState, node_states
from ctdbpy.admin.commands.targets import PATIENCE_S, nodes_of, reasons_of, target
from ctdbpy.client.addresses import all_addresses
from ctdbpy.client.connection import Connection, NoDaemon, Refused, TimeUp
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.quorum import profiles_of
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import Capability, NodeFlag, RunState
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.structures import BanState, Uptime

#: How long to wait for a broadcast of the leader. It sends one each second.
_LEADER_WAIT_S: Final = 3.0

_ROLES: Final = {
    "leader": (Capability.RECMASTER, Control.SET_RECMASTERROLE),
    "lmaster": (Capability.LMASTER, Control.SET_LMASTERROLE),
}


@dataclass(frozen=True, slots=True)
class NodeList(Answer):
    """The nodes of the cluster, without deleted ones."""

    nodes: tuple[NodeState, ...]


def list_(cluster: Cluster) -> NodeList:
    """Show all nodes with their state, its age and reason, and their public addresses."""
    connection = cluster.connection
    nodes = nodes_of(connection)
    report = reasons_of(connection)
    reply = connection.control(Control.GET_LEADER)
    leader = known(decode_reply(Control.GET_LEADER, reply.data)) if reply.status == 0 else None
    served = {
        each.address.host: known(each.pnn) for each in all_addresses(connection, active(nodes), PATIENCE_S)
    }
    standing = report.standing.entries if report is not None else ()
    return NodeList(node_states(connection, nodes, standing, leader, profiles_of(connection), served))


# -- the daemon of a node -----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Ping(Answer):
    """How long a node's daemon took to answer, and how many clients it has."""

    node: int
    seconds: float
    clients: int
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Running(Answer):
    """The start time, run state and last recovery of a node's daemon."""

    node: int
    now_at: str
    started_at: str
    run_state: str
    last_recovery_at: str | None = None
    last_recovery_seconds: float = 0.0
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Roles(Answer):
    """Whether a node may be leader and lmaster."""

    node: int
    leader: bool
    lmaster: bool
    name: str | None = None


def ping(cluster: Cluster, *, node: int | None = None) -> Ping:
    """Check whether a node's daemon answers, and how fast."""
    number = target(cluster.connection, node)
    begin_s = time.monotonic()
    clients = cluster.connection.control(Control.PING, destnode=number).status
    return Ping(number, round(time.monotonic() - begin_s, 6), clients)


def uptime(cluster: Cluster, *, node: int | None = None) -> Running:
    """Show when a node's daemon started, and its last recovery."""
    number = target(cluster.connection, node)
    found: Uptime = cluster.connection.ask(Control.UPTIME, destnode=number)
    state = cluster.connection.ask(Control.GET_RUNSTATE, destnode=number)
    return Running(
        node=number,
        now_at=_moment(found.now.time_s) or "",
        started_at=_moment(found.start.time_s) or "",
        run_state=RunState(state).name,
        last_recovery_at=_moment(found.recovery_end.time_s),
        last_recovery_seconds=round(found.recovery_end.time_s - found.recovery_start.time_s, 6),
    )


def _moment(time_s: float) -> str | None:
    return datetime.fromtimestamp(time_s, UTC).isoformat(timespec="milliseconds") if time_s else None


def roles(cluster: Cluster, *, node: int | None = None) -> Roles:
    """Show whether a node may be leader and lmaster."""
    number = target(cluster.connection, node)
    found = cluster.connection.ask(Control.GET_CAPABILITIES, destnode=number)
    return Roles(number, bool(found & Capability.RECMASTER), bool(found & Capability.LMASTER))


def set_role(cluster: Cluster, *, role: str, allowed: bool, node: int | None = None) -> Done:
    """Allow a node to be `leader` or `lmaster`, or forbid it, until its daemon restarts."""
    if role not in _ROLES:
        raise ClientError(f"cannot set role '{role}': there are {' and '.join(_ROLES)}")
    number = target(cluster.connection, node)
    cluster.connection.ask(_ROLES[role][1], int(allowed), destnode=number)
    return Done(f"node {number} may {'' if allowed else 'not '}be {role}", number)


# -- changes of the state -----------------------------------------------------------------------------


def _change(
    cluster: Cluster,
    pnn: int | None,
    flag: NodeFlag,
    order: Callable[[Connection, int], object],
    *,
    to: bool,
    text: str,
    already: str,
    wait: bool,
) -> Done:
    """Set or clear a node flag, and redistribute the addresses. Does nothing if the flag is already right.

    The answer contains `text` after a change, and `already` otherwise.
    """
    connection = cluster.connection
    number = target(connection, pnn)
    if bool(cluster.node(number).flags & flag) is to:
        return Done(f"node {number} {already}", number)
    order(connection, number)
    if wait:
        cluster.wait_for_flags(number, flag, are_set=to)
        cluster.take_over()
    return Done(f"node {number} {text}", number)


def _simple(opcode: Control) -> Callable[[Connection, int], object]:
    return lambda connection, pnn: connection.ask(opcode, destnode=pnn)


def _banned_for(seconds: int) -> Callable[[Connection, int], object]:
    return lambda connection, pnn: connection.ask(Control.SET_BAN_STATE, BanState(pnn, seconds), destnode=pnn)


def disable(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Done:
    """Move all public addresses away from a node. It stays in the cluster."""
    order = _simple(Control.DISABLE_NODE)
    told = {"text": "is disabled", "already": "is disabled already"}
    return _change(cluster, node, NodeFlag.PERMANENTLY_DISABLED, order, to=True, wait=wait, **told)


def enable(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Done:
    """Let a node serve public addresses again."""
    order = _simple(Control.ENABLE_NODE)
    told = {"text": "is enabled", "already": "was not disabled"}
    return _change(cluster, node, NodeFlag.PERMANENTLY_DISABLED, order, to=False, wait=wait, **told)


def stop(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Done:
    """Take a node out of the cluster at once. `drain` lets its clients leave first."""
    told = {"text": "is stopped", "already": "is stopped already"}
    return _change(cluster, node, NodeFlag.STOPPED, _simple(Control.STOP_NODE), to=True, wait=wait, **told)


def continue_(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Done:
    """Take a stopped node back into the cluster."""
    order = _simple(Control.CONTINUE_NODE)
    told = {"text": "takes part again", "already": "takes part already"}
    return _change(cluster, node, NodeFlag.STOPPED, order, to=False, wait=wait, **told)


def ban(cluster: Cluster, *, seconds: int, node: int | None = None, wait: bool = True) -> Done:
    """Keep a node out of the cluster for some time."""
    if seconds < 1:
        raise ClientError(f"cannot ban a node for {seconds} s: the least is 1 s")
    told = {"text": "is banned", "already": "is banned already"}
    return _change(cluster, node, NodeFlag.BANNED, _banned_for(seconds), to=True, wait=wait, **told)


def unban(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Done:
    """Lift a ban."""
    told = {"text": "is no longer banned", "already": "was not banned"}
    return _change(cluster, node, NodeFlag.BANNED, _banned_for(0), to=False, wait=wait, **told)


def drain(
    cluster: Cluster,
    *,
    node: int | None = None,
    clients_limit_s: float = draining.CLIENTS_LIMIT_S,
    force: bool = False,
) -> Done:
    """Take a node out of service gracefully: move its addresses, let its clients leave, then stop it.

    Args:
        clients_limit_s: How long to wait for clients to leave.
        force: Continue even if clients remain, or if no other node can serve an address.
    """
    number = target(cluster.connection, node)
    draining.drain(
        cluster.connection,
        number,
        clients_limit_s=clients_limit_s,
        force=force,
        on_progress=lambda progress: cluster.progress(f"it is drained: {progress.text}"),
    )
    return Done(f"node {number} is out of service", number)


def resume(cluster: Cluster, *, node: int | None = None) -> Done:
    """Take a node back into service, if it was drained, stopped, disabled or banned."""
    number = target(cluster.connection, node)
    draining.resume(
        cluster.connection,
        number,
        on_progress=lambda progress: cluster.progress(f"it is back: {progress.text}"),
    )
    return Done(f"node {number} is in service", number)


def shutdown(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Done:
    """Shut down a node's daemon. Its public addresses and records go to the other nodes.

    Args:
        wait: If it is the local daemon, wait until it has exited.
    """
    connection = cluster.connection
    number = target(connection, node)
    connection.tell(Control.SHUTDOWN, destnode=number)
    if number == connection.pnn and wait:
        _wait_for_end(connection)
    return Done(f"the daemon of node {number} ends", number)


def _wait_for_end(connection: Connection) -> None:
    deadline_s = time.monotonic() + connection.timeout_s
    while (left_s := deadline_s - time.monotonic()) > 0:
        try:
            connection.receive(left_s)
        except TimeUp:
            break
        except NoDaemon:
            return
    raise TimeUp("cannot wait longer for the daemon to end: its scripts may still run; see its log")


def confirm_off(cluster: Cluster, *, node: int) -> Done:
    """Confirm that a lost node is off, if the fence command fails. The other nodes then continue without it.

    Make sure first that it is off. A node that still runs may overwrite what clients write through other
    nodes from now on.
    """
    leader = cluster.leader(_LEADER_WAIT_S)
    if leader is None:
        raise ClientError(f"cannot confirm that node {node} is off: no node leads; see 'ctdbctl why'")
    try:
        cluster.connection.ask(Control.CONFIRM_FENCED, node, destnode=leader)
    except Refused as error:
        raise ClientError(f"cannot confirm that node {node} is off: {error.reason}") from None
    return Done(f"node {node} is confirmed to be off", node)
