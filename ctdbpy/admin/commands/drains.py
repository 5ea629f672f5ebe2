# SPDX-License-Identifier: GPL-3.0-or-later
"""Drains that are under way, and nodes in maintenance: show them, wait longer, cut, or give up."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.admin.commands.answers import Answer, Done, Holder, format_timestamp
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.commands.holders import to_answer
from ctdbpy.client.addresses import addresses_of
from ctdbpy.client.connection import Connection
from ctdbpy.client.maintenance import find_record, maintenance_of
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.targets import nodes_of, resolve_node
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.maintenance import holders, records
from ctdbpy.maintenance.departure import UNKNOWN_COUNT
from ctdbpy.maintenance.subject import GO_ON_DRAINING
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import ServedConnections
from ctdbpy.wire.maintenance import CLIENTS_TIMEOUT_MAX_S, DEFAULT_REASON, DrainTerms, Maintenance
from ctdbpy.wire.nodes import NodeEntry

_US: Final = 1_000_000
#: A drain acts within seconds of its deadline, and stops its node within a minute.
_OVERDUE_US: Final = 60 * _US


@dataclass(frozen=True, slots=True)
class Drain(Answer):
    """A node that is being drained, or is in maintenance.

    Attributes:
        step: `addresses` (they move away), `clients` (it waits for them), `stopping` (the other nodes fetch
            its records), or `done`. Only then may the node be restarted.
        deadline_at: Until then it waits for clients. Not set if the node is stopped, or if an older release
            has begun the drain.
        gives_up: At the deadline the node serves again. Otherwise its clients are cut off.
        addresses_left: The number of public addresses that it still serves.
        connections: The number of its clients' connections.
        clients: The addresses of the first of these clients.
        holders: The first 200 of the `total` open files that it waits for.
    """

    node: int
    step: str
    by: str
    reason: str
    began_at: str
    deadline_at: str | None = None
    gives_up: bool = False
    addresses_left: int = 0
    connections: int = 0
    clients: tuple[str, ...] = ()
    holders: tuple[Holder, ...] = ()
    total: int = 0
    warnings: tuple[str, ...] = ()
    name: str | None = None


@dataclass(frozen=True, slots=True)
class DrainList(Answer):
    """The nodes that are being drained, or are in maintenance."""

    drains: tuple[Drain, ...]


@command("Drains", Role.VIEW)
def list_(cluster: Cluster) -> DrainList:
    """Show the nodes that are being drained or are in maintenance, and whom each drain waits for."""
    nodes = nodes_of(cluster.connection)
    by_pnn = maintenance_of(cluster.connection, nodes)
    return DrainList(
        tuple(_describe(cluster, nodes, each, by_pnn[each.pnn]) for each in nodes if each.pnn in by_pnn)
    )


@command("Drains", Role.OPERATE, labels={"seconds": "Wait another"})
def extend(cluster: Cluster, *, node: int, seconds: int = 600) -> Done:
    """Let a drain wait longer for its clients.

    Args:
        node: The node that is being drained.
        seconds: How much longer. A drain waits for at most a week from now.
    """
    if seconds < 1:
        raise InvalidArgument(f"cannot extend a drain by {seconds} s: the least is 1 s")

    def postpone(terms: DrainTerms) -> DrainTerms:
        latest_us = terms.set_us + round(CLIENTS_TIMEOUT_MAX_S) * _US
        return replace(terms, deadline_us=min(terms.deadline_us + seconds * _US, latest_us))

    terms = _change_terms(cluster, node, "extend", postpone)
    until = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(terms.deadline_us // _US))
    return Done(f"the drain of node {node} waits until {until}", node)


@command(
    "Drains",
    Role.OPERATE,
    confirm="the clients that are left on {node} will be cut off, and may lose locks and unsaved data",
)
def cut(cluster: Cluster, *, node: int) -> Done:
    """End the wait of a drain: cut off the clients that are left, and stop the node.

    Args:
        node: The node that is being drained.
    """
    _change_terms(
        cluster, node, "cut short", lambda terms: replace(terms, deadline_us=terms.set_us, gives_up=False)
    )
    return Done(f"node {node} cuts its clients off, and stops", node)


@command("Drains", Role.OPERATE)
def give_up(cluster: Cluster, *, node: int) -> Done:
    """Give a drain up: the node serves again, and no client is cut off.

    Args:
        node: The node that is being drained.
    """

    def call_off(terms: DrainTerms) -> DrainTerms:
        # Earlier releases do not know `is_called_off`, but give up at a deadline.
        return replace(terms, deadline_us=terms.set_us, gives_up=True, is_called_off=True)

    terms = _change_terms(cluster, node, "give up", call_off)
    then = "stays disabled, as it was before" if terms.was_disabled else "goes back into service"
    return Done(f"the drain of node {node} is given up; the node {then}", node)


def _describe(cluster: Cluster, nodes: Sequence[NodeEntry], node: NodeEntry, record: Maintenance) -> Drain:
    reason = "" if record.reason == DEFAULT_REASON else record.reason
    drain = Drain(node.pnn, "done", record.by, reason, format_timestamp(record.wall_us))
    if node.flags & NodeFlag.DISCONNECTED:
        if cluster.connection.try_ask(Control.GET_LEADER) != UNKNOWN_PNN:
            return drain
        return replace(drain, warnings=("this node knows no leader, so that one may still serve; ask there",))
    if node.flags & NodeFlag.STOPPED:
        return replace(drain, step="stopping") if _is_stopping(cluster.connection, nodes, node) else drain
    drain = replace(drain, step="clients")
    if terms := record.terms:
        drain = replace(drain, deadline_at=format_timestamp(terms.deadline_us), gives_up=terms.gives_up)
        if time.time_ns() // 1000 > terms.deadline_us + _OVERDUE_US:
            overdue = "the deadline has passed, but the drain has not ended; cut it short, or give it up"
            drain = replace(drain, warnings=(overdue,))
    try:
        return _with_what_is_left(cluster, drain)
    except ClientError as error:
        return replace(drain, warnings=(*drain.warnings, f"cannot ask node {node.pnn}: {error}"))


def _is_stopping(connection: Connection, nodes: Sequence[NodeEntry], node: NodeEntry) -> bool:
    """A drain keeps its stopped node disabled until a recovery has fetched that node's records."""
    others = active(nodes)
    if not (node.flags & NodeFlag.PERMANENTLY_DISABLED and others):
        return False
    try:
        lmasters = connection.ask(Control.GETVNNMAP, destnode=others[0]).map
        mode = connection.control(Control.GET_RECMODE, destnode=others[0]).status
    except ClientError:
        return True
    return node.pnn in lmasters or mode != RecoveryMode.NORMAL


def _with_what_is_left(cluster: Cluster, drain: Drain) -> Drain:
    connection, pnn = cluster.connection, drain.node
    addresses_left = sum(each.pnn == pnn for each in addresses_of(connection, pnn))
    served = connection.try_ask(Control.GET_CONNECTIONS, UNKNOWN_COUNT, destnode=pnn) or ServedConnections()
    held = to_answer(holders.open_files(cluster, pnn))
    return replace(
        drain,
        step="addresses" if addresses_left else "clients",
        addresses_left=addresses_left,
        connections=served.count,
        clients=tuple(sorted({each.src.host for each in served.first})),
        holders=held.holders,
        total=held.total,
        warnings=(*drain.warnings, *held.warnings),
    )


def _change_terms(
    cluster: Cluster, pnn: int, verb: str, change: Callable[[DrainTerms], DrainTerms]
) -> DrainTerms:
    """Record new terms, which all processes that wait for the drain follow within a second.

    change: Gets the present terms, set now and with a deadline that is not in the past.
    """
    # Imported here because the other commands about nodes have to start fast.
    from ctdbpy.runtime.node_actions import run_on_nodes

    connection = cluster.connection
    node = cluster.node(resolve_node(connection, pnn))
    cannot = f"cannot {verb} the drain of node {pnn}"
    if node.flags & NodeFlag.STOPPED:
        raise ClientError(f"{cannot}: the node is stopped already; resume it to have it serve again")
    record = find_record(connection, node) if node.flags & NodeFlag.PERMANENTLY_DISABLED else None
    if record is None:
        raise ClientError(f"{cannot}: the node is not being drained")
    if record.terms is None:
        raise ClientError(f"{cannot}: it has no deadline; drain the node again, or resume it")
    # The newest terms apply, and the clock of the host that has set the last ones may be ahead.
    set_us = max(time.time_ns() // 1000, record.terms.set_us + 1)
    deadline_us = max(record.terms.deadline_us, set_us)
    terms = change(replace(record.terms, set_us=set_us, deadline_us=deadline_us, is_called_off=False))
    if record.terms.is_called_off and not terms.is_called_off:
        raise ClientError(f"{cannot}: it has been given up")
    records.begin(connection, pnn, "", cluster.requester, terms)
    # A node of an earlier release lacks this action. It goes on only with a drain whose command has died.
    run_on_nodes(connection, [pnn], GO_ON_DRAINING)
    return terms
