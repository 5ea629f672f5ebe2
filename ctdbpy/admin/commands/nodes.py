# SPDX-License-Identifier: GPL-3.0-or-later
"""Nodes: show their states, take them out of service, and bring them back."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from typing import Final

from ctdbpy.admin.commands.answers import Answer, Done, pnn_or_none
from ctdbpy.admin.commands.confirmation import predict, warned
from ctdbpy.admin.commands.definition import Command, Labels, Role, command
from ctdbpy.admin.commands.holders import to_answer
from ctdbpy.admin.commands.states import NodeState, node_states
from ctdbpy.client.addresses import all_addresses
from ctdbpy.client.connection import Connection, NoDaemon, Refused, TimeUp
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.quorum import profiles_of
from ctdbpy.client.targets import nodes_of, reasons_of, resolve_node, short_timeout_s
from ctdbpy.diagnosis.health.snapshot import find_outage
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.maintenance import drain as draining
from ctdbpy.maintenance import impact, records
from ctdbpy.wire.constants import Capability, NodeFlag, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.maintenance import CLIENTS_TIMEOUT_S, DEFAULT_REASON, TEXT_MAX
from ctdbpy.wire.nodes import BanState, Uptime

#: A plain `resume` only warns, and soon: a script may start the node's services after it.
_HEALTH_WARNING_S: Final = 15.0
_HEALTH_LIMIT_MAX_S: Final = 3600
#: How long to wait for a broadcast of the leader. It sends one each second.
_LEADER_WAIT_S: Final = 3.0

_ROLES: Final = {"leader": Control.SET_RECMASTERROLE, "lmaster": Control.SET_LMASTERROLE}
_DRAIN_LABELS: Final[Labels] = {
    "reason": "Reason",
    "clients_limit_s": "Wait for clients",
    "give_up": "Then give up",
    "force": "Go on despite losses",
}


@dataclass(frozen=True, slots=True)
class NodeList(Answer):
    """The nodes of the cluster, without deleted ones."""

    nodes: tuple[NodeState, ...]


@command("Nodes", Role.VIEW)
def list_(cluster: Cluster) -> NodeList:
    """Show all nodes with their state, its age and reason, and their public addresses."""
    connection = cluster.connection
    nodes = nodes_of(connection)
    report = reasons_of(connection)
    leader = pnn_or_none(connection.try_ask(Control.GET_LEADER))
    served = {
        each.address.host: pnn_or_none(each.pnn)
        for each in all_addresses(connection, active(nodes), short_timeout_s(connection))
    }
    reasons = report.standing.entries if report is not None else ()
    return NodeList(node_states(connection, nodes, reasons, leader, profiles_of(connection), served))


# -- the daemon of a node -----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Ping(Answer):
    """How long a node's daemon took to answer, and how many local processes (`clients`) use it."""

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


@command("Nodes", Role.VIEW)
def ping(cluster: Cluster, *, node: int | None = None) -> Ping:
    """Check whether a node's daemon answers, and how fast."""
    target_pnn = resolve_node(cluster.connection, node)
    begin_s = time.monotonic()
    clients = cluster.connection.control(Control.PING, destnode=target_pnn).status
    return Ping(target_pnn, round(time.monotonic() - begin_s, 6), clients)


@command("Nodes", Role.VIEW)
def uptime(cluster: Cluster, *, node: int | None = None) -> Running:
    """Show when a node's daemon started, and its last recovery."""
    target_pnn = resolve_node(cluster.connection, node)
    reply: Uptime = cluster.connection.ask(Control.UPTIME, destnode=target_pnn)
    state = cluster.connection.ask(Control.GET_RUNSTATE, destnode=target_pnn)
    return Running(
        node=target_pnn,
        now_at=_format_time(reply.now.time_s) or "",
        started_at=_format_time(reply.start.time_s) or "",
        run_state=RunState(state).name,
        last_recovery_at=_format_time(reply.recovery_end.time_s),
        last_recovery_seconds=round(reply.recovery_end.time_s - reply.recovery_start.time_s, 6),
    )


def _format_time(time_s: float) -> str | None:
    return datetime.fromtimestamp(time_s, UTC).isoformat(timespec="milliseconds") if time_s else None


@command("Nodes", Role.VIEW)
def roles(cluster: Cluster, *, node: int | None = None) -> Roles:
    """Show whether a node may be leader and lmaster."""
    target_pnn = resolve_node(cluster.connection, node)
    reply = cluster.connection.ask(Control.GET_CAPABILITIES, destnode=target_pnn)
    return Roles(target_pnn, bool(reply & Capability.RECMASTER), bool(reply & Capability.LMASTER))


@command("Nodes", Role.ADMINISTER, audit=("role/{role}", "set"))
def set_role(cluster: Cluster, *, role: str, allowed: bool, node: int | None = None) -> Done:
    """Allow a node to be `leader` or `lmaster`, or forbid it, until its daemon restarts."""
    if role not in _ROLES:
        raise InvalidArgument(f"cannot set role '{role}': there are {' and '.join(_ROLES)}")
    target_pnn = resolve_node(cluster.connection, node)
    warning = None
    if role == "leader" and not allowed:
        warning = predict(cluster, lambda now: impact.without_leader_role(now, target_pnn))
    cluster.connection.ask(_ROLES[role], int(allowed), destnode=target_pnn)
    return Done(f"node {target_pnn} may {'' if allowed else 'not '}be {role}", target_pnn, warning=warning)


# -- changes of the state -----------------------------------------------------------------------------


def _change_flag(
    cluster: Cluster,
    caller: Command,
    pnn: int | None,
    flag: NodeFlag,
    send: Callable[[Connection, int], object],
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
    target_pnn = resolve_node(connection, pnn)
    if bool(cluster.node(target_pnn).flags & flag) is to:
        return Done(f"node {target_pnn} {already}", target_pnn)
    with warned(cluster, caller, target_pnn) as warning:
        send(connection, target_pnn)
        if wait:
            cluster.wait_for_flags(target_pnn, flag, are_set=to)
            # Without an active node there is no leader that could answer.
            if active(cluster.nodes()):
                try:
                    cluster.take_over()
                except TimeUp:
                    # The node is back, as was asked. What the cluster waits for is another matter.
                    if to or (outage := find_outage(connection)) is None:
                        raise
                    return Done(f"node {target_pnn} {text}", target_pnn, warning=str(outage))
    if not to:
        try:
            records.end(connection, target_pnn)
        except ClientError as error:
            warning = f"{error}; run 'ctdbctl node resume {target_pnn}'"
    return Done(f"node {target_pnn} {text}", target_pnn, warning=warning)


def _control_sender(opcode: Control) -> Callable[[Connection, int], object]:
    return lambda connection, pnn: connection.ask(opcode, destnode=pnn)


def _ban_sender(seconds: int) -> Callable[[Connection, int], object]:
    return lambda connection, pnn: connection.ask(Control.SET_BAN_STATE, BanState(pnn, seconds), destnode=pnn)


@command(
    "Nodes",
    Role.OPERATE,
    confirm="{node} will serve no public addresses; they move to other nodes, and their clients reconnect",
    impact="disable",
)
def disable(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Done:
    """Move all public addresses away from a node. It stays in the cluster."""
    send = _control_sender(Control.DISABLE_NODE)
    texts = {"text": "is disabled", "already": "is disabled already"}
    return _change_flag(
        cluster, disable, node, NodeFlag.PERMANENTLY_DISABLED, send, to=True, wait=wait, **texts
    )


@command("Nodes", Role.OPERATE)
def enable(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Done:
    """Let a node serve public addresses again."""
    send = _control_sender(Control.ENABLE_NODE)
    texts = {"text": "is enabled", "already": "was not disabled"}
    return _change_flag(
        cluster, enable, node, NodeFlag.PERMANENTLY_DISABLED, send, to=False, wait=wait, **texts
    )


@command(
    "Nodes",
    Role.OPERATE,
    confirm="{node} will leave the cluster: its clients lose their connections",
    impact="stop",
)
def stop(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Done:
    """Take a node out of the cluster at once. `drain` lets its clients leave first."""
    texts = {"text": "is stopped", "already": "is stopped already"}
    return _change_flag(
        cluster, stop, node, NodeFlag.STOPPED, _control_sender(Control.STOP_NODE), to=True, wait=wait, **texts
    )


@command("Nodes", Role.OPERATE)
def continue_(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Done:
    """Take a stopped node back into the cluster."""
    send = _control_sender(Control.CONTINUE_NODE)
    texts = {"text": "takes part again", "already": "takes part already"}
    return _change_flag(cluster, continue_, node, NodeFlag.STOPPED, send, to=False, wait=wait, **texts)


@command(
    "Nodes",
    Role.OPERATE,
    confirm="{node} will be kept out of the cluster for {seconds} s",
    impact="stop",
    labels={"seconds": "For how long"},
)
def ban(cluster: Cluster, *, seconds: int, node: int | None = None, wait: bool = True) -> Done:
    """Keep a node out of the cluster for some time."""
    if seconds < 1:
        raise InvalidArgument(f"cannot ban a node for {seconds} s: the least is 1 s")
    texts = {"text": "is banned", "already": "is banned already"}
    return _change_flag(
        cluster, ban, node, NodeFlag.BANNED, _ban_sender(seconds), to=True, wait=wait, **texts
    )


@command("Nodes", Role.OPERATE)
def unban(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Done:
    """Lift a ban."""
    texts = {"text": "is no longer banned", "already": "was not banned"}
    return _change_flag(cluster, unban, node, NodeFlag.BANNED, _ban_sender(0), to=False, wait=wait, **texts)


@command(
    "Nodes",
    Role.OPERATE,
    confirm="{node} will be taken out of service: its addresses move, and its clients follow",
    impact="stop",
    names_holders=True,
    labels=_DRAIN_LABELS,
)
def drain(
    cluster: Cluster,
    *,
    node: int | None = None,
    clients_limit_s: float = CLIENTS_TIMEOUT_S,
    give_up: bool = False,
    force: bool = False,
    reason: str = "",
    by: str = "",
) -> Done:
    """Take a node out of service gracefully: move its addresses, let its clients leave, then stop it.

    Each SMB client goes to another node as soon as it is idle and has no open file. The drain shows whom it
    waits for. At the deadline it cuts the rest off, and names the locks and writers that this breaks. Until
    then you can extend it, cut it short, or give it up.

    Reboot the node only when the drain has ended. It stays out of service until you resume it, also after a
    reboot.

    Args:
        clients_limit_s: How long to wait for clients to close their files.
        give_up: At the deadline, cut no client off: let the node serve again, and fail.
        force: Continue even if no other node can serve an address, or if records may be lost.
        reason: Why, for the status.
        by: Who is responsible. Default: your user, or your grant.
    """
    reason, by = reason.strip(), by.strip()
    if not all(text.isprintable() and len(text) <= TEXT_MAX for text in (reason, by)):
        raise InvalidArgument(
            f"cannot drain: give reason and name as one line of up to {TEXT_MAX} characters"
        )
    target_pnn = resolve_node(cluster.connection, node)
    tool = draining.Drain(cluster.connection, target_pnn, partial(show_drain_progress, cluster))
    with warned(cluster, drain, target_pnn) as warning:
        losses = tool.run(
            clients_limit_s,
            give_up=give_up,
            force=force,
            reason=reason or DEFAULT_REASON,
            by=by or cluster.requester,
        )
    warning = "; ".join(filter(None, [warning, losses])) or None
    return Done(
        f"node {target_pnn} is out of service",
        target_pnn,
        warning=warning,
        holders=to_answer(tool.broken).holders,
    )


def show_drain_progress(cluster: Cluster, progress: draining.Progress) -> None:
    """A terminal's line of progress is too short for the clients that hold a drain up, and vanishes."""
    if progress.step is draining.Step.WAITING and cluster.announce is not None:
        cluster.announce(progress.text)
    else:
        cluster.progress(f"it is drained: {progress.text}")


@command("Nodes", Role.OPERATE)
def resume(
    cluster: Cluster, *, node: int | None = None, health_limit_s: float = 0.0, wait: bool = True
) -> Done:
    """Take a node back into service, if it was drained, stopped, disabled or banned.

    Args:
        health_limit_s: Fail if the node is not healthy within this time. Default: only warn, after 15 s.
        wait: Wait until the node is healthy and has its addresses.
    """
    if not 0 <= health_limit_s <= _HEALTH_LIMIT_MAX_S:
        raise InvalidArgument(f"cannot wait for {health_limit_s:g} s: give up to {_HEALTH_LIMIT_MAX_S}")
    target_pnn = resolve_node(cluster.connection, node)
    try:
        draining.resume(
            cluster.connection,
            target_pnn,
            health_limit_s=(health_limit_s or _HEALTH_WARNING_S) if wait else 0.0,
            on_progress=lambda progress: cluster.progress(f"it is back: {progress.text}"),
        )
    except draining.NotHealthy as error:
        if health_limit_s:
            raise
        return Done(f"node {target_pnn} takes part again", target_pnn, warning=str(error))
    return Done(f"node {target_pnn} is in service", target_pnn)


@command("Nodes", Role.ADMINISTER, confirm="the daemon of {node} will shut down", impact="shutdown")
def shutdown(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Done:
    """Shut down a node's daemon. Its public addresses and records go to the other nodes.

    Args:
        wait: If it is the local daemon, wait until it has exited.
    """
    connection = cluster.connection
    target_pnn = resolve_node(connection, node)
    with warned(cluster, shutdown, target_pnn) as warning:
        connection.tell(Control.SHUTDOWN, destnode=target_pnn)
        if target_pnn == connection.pnn and wait:
            _wait_for_exit(connection)
    return Done(f"the daemon of node {target_pnn} ends", target_pnn, warning=warning)


def _wait_for_exit(connection: Connection) -> None:
    deadline_s = time.monotonic() + connection.timeout_s
    while (left_s := deadline_s - time.monotonic()) > 0:
        try:
            connection.receive(left_s)
        except TimeUp:
            break
        except NoDaemon:
            return
    raise TimeUp("cannot wait longer for the daemon to end: its scripts may still run; see its log")


@command("Nodes", Role.ADMINISTER, confirm="the other nodes will go on as if {node} were off")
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
