# SPDX-License-Identifier: GPL-3.0-or-later
"""Collects the snapshot for `verdict`, from this node's daemon and from nodes that answer quickly."""

from __future__ import annotations

import time
from collections.abc import Collection
from typing import Final

from ctdbpy.admin.health.verdict import SUSPENDED, Sight
from ctdbpy.client.addresses import addresses_of
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import active, connected
from ctdbpy.config.facts import parse_facts
from ctdbpy.wire.constants import UNKNOWN_PNN, DbFlag, NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.srvids import SRVID_IPREALLOCATED, SRVID_RECONFIGURE
from ctdbpy.wire.structures import (
    ConfigurationAction,
    ConfigurationReport,
    ConfigurationRequest,
    DbIdMap,
    Iface,
    NodeEntry,
    NodeMap,
    PublicIpInfo,
    PublicIpList,
    ReasonReport,
    SockAddr,
)

#: How long to wait for answers of other nodes.
PATIENCE_S: Final = 0.15
#: A recovery, or a move of addresses, that takes longer than this is reported.
SETTLE_S: Final = 1.0
#: Query the interfaces of at most this many unserved addresses.
LOST_MAX: Final = 10


def look(connection: Connection, *, patience_s: float = PATIENCE_S, settle_s: float = SETTLE_S) -> Sight:
    """Collect the facts about the cluster. Raises ClientError.

    patience_s: How long other nodes have to answer. With 0, only this node is asked.
    settle_s: How long to wait for the end of a recovery or a move of addresses that is under way.
    """
    until_s = time.monotonic() + settle_s
    connection.listen(SRVID_RECONFIGURE)
    connection.listen(SRVID_IPREALLOCATED)
    while True:
        sight = _look(connection, patience_s)
        left_s = until_s - time.monotonic()
        if left_s <= 0 or not (sight.is_recovering or _is_moving(sight)):
            return sight
        connection.message_to(SRVID_RECONFIGURE, SRVID_IPREALLOCATED, timeout_s=left_s)


def _look(connection: Connection, patience_s: float) -> Sight:
    nodemap: NodeMap = connection.ask(Control.GET_NODEMAP)
    nodes = tuple(node for node in nodemap.nodes if not node.flags & NodeFlag.DELETED)
    reply = connection.control(Control.GET_REASONS, UNKNOWN_PNN)
    report = decode_reply(Control.GET_REASONS, reply.data) if reply.status == 0 else ReasonReport()
    reply = connection.control(Control.GET_LEADER)
    leader: int = decode_reply(Control.GET_LEADER, reply.data) if reply.status == 0 else UNKNOWN_PNN
    asked = active(nodes) if patience_s else [connection.pnn]
    addresses = _addresses(connection, nodes, asked, patience_s or connection.timeout_s)
    lost = [address for address, pnn in addresses.items() if pnn is None]
    if lost and _moves_none(connection):
        addresses, lost = {}, []
    # A cut link always puts one of its ends out of service. So a healthy cluster is not asked.
    is_whole = not any(node.flags & (NodeFlag.DISCONNECTED | NodeFlag.BANNED) for node in nodes) and not any(
        each.kind == SUSPENDED for each in report.standing.entries
    )
    return Sight(
        pnn=connection.pnn,
        nodes=nodes,
        reasons=report.standing.entries,
        events=report.events.entries,
        leader=None if leader == UNKNOWN_PNN else leader,
        is_recovering=_is_recovering(connection, nodes, leader),
        addresses=addresses,
        interfaces={
            address: _interfaces(connection, address, asked, patience_s or connection.timeout_s)
            for address in lost[:LOST_MAX]
        },
        damaged=_damaged(connection),
        links=_links(connection, nodes, patience_s) if patience_s and not is_whole else {},
    )


def _links(
    connection: Connection, nodes: Collection[NodeEntry], timeout_s: float
) -> dict[int, dict[int, bool]]:
    """By pnn, for each node that answers: which of the other nodes it is connected with."""
    replies = connection.controls(Control.GET_NODEMAP, nodes=connected(nodes), timeout_s=timeout_s)
    return {
        pnn: {
            node.pnn: not node.flags & NodeFlag.DISCONNECTED
            for node in decode_reply(Control.GET_NODEMAP, reply.data).nodes
            if node.pnn != pnn and not node.flags & NodeFlag.DELETED
        }
        for pnn, reply in replies.items()
        if reply.status == 0
    }


def _damaged(connection: Connection) -> dict[str, str]:
    """Persistent databases of this node that are unhealthy, each with the reason."""
    known: DbIdMap = connection.ask(Control.GET_DBMAP)
    found = {}
    for each in known.entries:
        if each.flags & DbFlag.PERSISTENT:
            reply = connection.control(Control.DB_GET_HEALTH, each.db_id)
            why = decode_reply(Control.DB_GET_HEALTH, reply.data) if reply.status == 0 else ""
            if why:
                found[connection.ask(Control.GET_DBNAME, each.db_id)] = why
    return found


def _is_moving(sight: Sight) -> bool:
    """True if no node serves some address although a node could."""
    return any(
        not sight.flags(pnn) and any(each.link_state for each in interfaces)
        for found in sight.interfaces.values()
        for pnn, interfaces in found.items()
    )


def _is_recovering(connection: Connection, nodes: Collection[NodeEntry], leader: int) -> bool:
    """True if the cluster is in a recovery.

    An inactive node stays in recovery mode, so if this node is inactive, the leader is asked instead.
    """
    takes_part = active(nodes)
    if connection.pnn in takes_part or leader not in takes_part:
        return connection.control(Control.GET_RECMODE).status != RecoveryMode.NORMAL
    replies = connection.controls(Control.GET_RECMODE, nodes=[leader], timeout_s=SETTLE_S)
    return leader not in replies or replies[leader].status != RecoveryMode.NORMAL


def _addresses(
    connection: Connection, nodes: Collection[NodeEntry], asked: Collection[int], timeout_s: float
) -> dict[str, int | None]:
    """By address, the node that serves it, None if there is none.

    Each node is asked for its own addresses. For a node that does not answer, this node's view is used.
    """
    believed = {each.address.host: each.pnn for each in addresses_of(connection, connection.pnn)}
    takes_part = active(nodes)
    replies = connection.controls(Control.GET_PUBLIC_IPS, nodes=asked, timeout_s=timeout_s)
    found: dict[str, int | None] = dict.fromkeys(believed)
    answered = set()
    for pnn, reply in replies.items():
        if reply.status == 0:
            answered.add(pnn)
            known: PublicIpList = decode_reply(Control.GET_PUBLIC_IPS, reply.data)
            for each in known.ips:
                host = each.address.host
                found[host] = pnn if each.pnn == pnn else found.get(host)
    for address, pnn in believed.items():
        if found[address] is None and pnn in takes_part and pnn not in answered:
            found[address] = pnn
    return found


def _interfaces(
    connection: Connection, address: str, nodes: Collection[int], timeout_s: float
) -> dict[int, tuple[Iface, ...]]:
    """By pnn, for each node that knows the address: the interfaces that may carry it."""
    replies = connection.controls(
        Control.GET_PUBLIC_IP_INFO, SockAddr(address), nodes=nodes, timeout_s=timeout_s
    )
    found = {}
    for pnn, reply in replies.items():
        if reply.status == 0:
            info: PublicIpInfo = decode_reply(Control.GET_PUBLIC_IP_INFO, reply.data)
            found[pnn] = info.ifaces
    return found


def _moves_none(connection: Connection) -> bool:
    """True if other software moves the cluster's public addresses ([failover] disabled)."""
    reply = connection.control(Control.CONFIGURE, ConfigurationRequest(ConfigurationAction.READ))
    if reply.status != 0:
        return False
    report: ConfigurationReport = decode_reply(Control.CONFIGURE, reply.data)
    return parse_facts(report.running).get("[failover] disabled") == "true"
