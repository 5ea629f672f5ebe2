# SPDX-License-Identifier: GPL-3.0-or-later
"""Collects the snapshot for `verdict`, from this node's daemon and from nodes that answer quickly."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from ctdbpy.client.addresses import address_hosts, addresses_of, unreported
from ctdbpy.client.connection import Connection
from ctdbpy.client.maintenance import maintenance_of
from ctdbpy.client.mutes import read_mutes
from ctdbpy.client.nfs_grace import GraceFile
from ctdbpy.client.nodes import active, connected
from ctdbpy.client.quorum import profiles_of, quorum_of
from ctdbpy.client.risks import risks_in
from ctdbpy.client.sites import wan_allowance_s
from ctdbpy.conditions import codes
from ctdbpy.diagnosis.checks.findings import Finding
from ctdbpy.diagnosis.health.reasons import condition_of
from ctdbpy.diagnosis.health.verdict import CLOCK_WRONG_S, TRANSIENT_S, Snapshot, evaluate
from ctdbpy.errors import HostError
from ctdbpy.host.ip import netlink
from ctdbpy.wire.addresses import Iface, SockAddr
from ctdbpy.wire.constants import UNKNOWN_PNN, DbFlag, NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.databases import DbIdMap
from ctdbpy.wire.extensions import (
    SUSPENDED,
    ConfigurationOperation,
    ConfigurationRequest,
    Placements,
    ReasonReport,
)
from ctdbpy.wire.nodes import NodeEntry, NodeMap
from ctdbpy.wire.profiles import FORWARDED_CLIENTS
from ctdbpy.wire.srvids import SRVID_IPREALLOCATED, SRVID_RECONFIGURE

#: How long to wait for answers of other nodes.
PEER_TIMEOUT_S: Final = 0.15
#: A recovery, or a move of addresses, that takes longer than this is reported.
SETTLE_S: Final = 1.0
#: Query the interfaces of at most this many unserved addresses.
UNSERVED_MAX: Final = 10


def collect(
    connection: Connection, *, patience_s: float = PEER_TIMEOUT_S, settle_s: float = SETTLE_S
) -> Snapshot:
    """Collect the facts about the cluster. Raises ClientError.

    patience_s: How long other nodes of this site have to answer. With 0, only this node is asked.
    settle_s: How long to wait for the end of a recovery or a move of addresses that is under way.
    """
    deadline_s = time.monotonic() + settle_s
    connection.listen(SRVID_RECONFIGURE)
    connection.listen(SRVID_IPREALLOCATED)
    while True:
        snapshot = _collect_once(connection, patience_s)
        remaining_s = deadline_s - time.monotonic()
        if remaining_s <= 0 or not (snapshot.is_recovering or _is_takeover_pending(snapshot)):
            return replace(snapshot, clocks_s=_clocks(connection, snapshot.active, patience_s))
        connection.message_to(SRVID_RECONFIGURE, SRVID_IPREALLOCATED, timeout_s=remaining_s)


def find_outage(connection: Connection) -> Finding | None:
    """Why the cluster does not serve now, None if it does. Raises ClientError."""
    return evaluate(_collect_once(connection, PEER_TIMEOUT_S)).outage


def _collect_once(connection: Connection, peer_timeout_s: float) -> Snapshot:
    if peer_timeout_s:
        peer_timeout_s += wan_allowance_s(connection)
    nodemap: NodeMap = connection.ask(Control.GET_NODEMAP)
    nodes = tuple(node for node in nodemap.nodes if not node.flags & NodeFlag.DELETED)
    report = connection.try_ask(Control.GET_REASONS, UNKNOWN_PNN) or ReasonReport()
    leader: int | None = connection.try_ask(Control.GET_LEADER)
    pnns = active(nodes) if peer_timeout_s else [connection.pnn]
    addresses = _address_holders(connection, nodes, pnns, peer_timeout_s or connection.timeout_s)
    hosts = address_hosts(connection)
    suspended = {each.pnn for each in report.standing.entries if each.kind == SUSPENDED}
    addresses |= _limited_addresses(hosts, addresses, nodes, suspended, connection.pnn)
    unserved = [address for address, pnn in addresses.items() if pnn is None]
    if unserved and _is_failover_disabled(connection):
        addresses, unserved = {}, []
    # A cut link always puts one of its ends out of service. So a healthy cluster is not asked.
    is_any_out = any(node.flags & (NodeFlag.DISCONNECTED | NodeFlag.BANNED) for node in nodes)
    all_serve = not (is_any_out or suspended)
    is_recovering, recovering_s = _recovery(connection, nodes, leader, report)
    profiles = profiles_of(connection)
    keepers = [pnn for pnn in pnns if pnn in profiles and FORWARDED_CLIENTS in profiles[pnn].features]
    quorum = quorum_of(profiles, connection.pnn)
    return Snapshot(
        pnn=connection.pnn,
        nodes=nodes,
        reasons=report.standing.entries,
        events=report.events.entries,
        leader=None if leader == UNKNOWN_PNN else leader,
        is_recovering=is_recovering,
        recovering_s=recovering_s,
        moving=[each for each in unserved[:UNSERVED_MAX] if _is_moving(connection, nodes, each)],
        addresses=addresses,
        interfaces={
            address: _interfaces(connection, address, pnns, peer_timeout_s or connection.timeout_s)
            for address in unserved[:UNSERVED_MAX]
        },
        damaged=_damaged_databases(connection),
        links=_links(connection, nodes, peer_timeout_s) if peer_timeout_s and not all_serve else {},
        maintenance=maintenance_of(connection, nodes),
        files={pnn: each.get("file") for pnn, each in profiles.items() if each.get("file")},
        risks=risks_in(connection, report, profiles),
        mutes={(each["code"], each["subject"]): each["reason"] for each in read_mutes(connection)},
        dead_interface="" if all_serve else _dead_interface(nodes, connection.pnn),
        hosts=hosts,
        nfs_grace=GraceFile(Path(connection.path)).reason(),
        forwarded=_forwarded(connection, keepers, peer_timeout_s or connection.timeout_s),
        without_vote={node.pnn for node in nodes} - quorum.agreement.rule.voters if quorum else (),
    )


def _clocks(connection: Connection, pnns: Collection[int], timeout_s: float) -> dict[int, float]:
    """By pnn, the wall clocks of the nodes that answer in time."""
    if not timeout_s or len(pnns) < 2:
        return {}
    timeout_s += wan_allowance_s(connection)
    began_s = time.monotonic()
    replies = connection.ask_each(Control.UPTIME, nodes=pnns, timeout_s=timeout_s)
    if time.monotonic() - began_s > CLOCK_WRONG_S / 2:
        return {}  # This process was paused, so the answers may be of different moments.
    return {pnn: each.now.time_s for pnn, each in replies.items()}


def _forwarded(connection: Connection, pnns: Collection[int], timeout_s: float) -> dict[tuple[int, str], int]:
    replies = connection.ask_each(Control.GET_KEPT_CLIENTS, nodes=pnns, timeout_s=timeout_s) if pnns else {}
    return {
        (pnn, each.address.host): len(each.clients)
        for pnn, kept in replies.items()
        for each in kept.addresses
        if each.clients
    }


def _dead_interface(nodes: Collection[NodeEntry], pnn: int) -> str:
    """The private interface of this host if it has no link. "" also if a sandbox forbids netlink."""
    own = {ip_address(node.address.host).packed for node in nodes if node.pnn == pnn}
    with suppress(HostError, OSError), closing(netlink.Netlink()) as kernel:
        indexes = {each.index for each in netlink.addresses(kernel) if each.address in own}
        for link in netlink.links(kernel).values():
            if link.index in indexes and not link.is_up:
                return link.name
    return ""


def _links(
    connection: Connection, nodes: Collection[NodeEntry], timeout_s: float
) -> dict[int, dict[int, bool]]:
    """By pnn, for each node that answers: which of the other nodes it is connected with."""
    replies = connection.ask_each(Control.GET_NODEMAP, nodes=connected(nodes), timeout_s=timeout_s)
    return {
        pnn: {
            node.pnn: not node.flags & NodeFlag.DISCONNECTED
            for node in reply.nodes
            if node.pnn != pnn and not node.flags & NodeFlag.DELETED
        }
        for pnn, reply in replies.items()
    }


def _damaged_databases(connection: Connection) -> dict[str, str]:
    """Persistent databases of this node that are unhealthy, each with the reason."""
    known: DbIdMap = connection.ask(Control.GET_DBMAP)
    found = {}
    for each in known.entries:
        if each.flags & DbFlag.PERSISTENT and (why := connection.try_ask(Control.DB_GET_HEALTH, each.db_id)):
            found[connection.ask(Control.GET_DBNAME, each.db_id)] = why
    return found


def _is_takeover_pending(snapshot: Snapshot) -> bool:
    """True if no node serves some address although a node could."""
    return any(
        not snapshot.flags(pnn) and any(each.link_state for each in interfaces)
        for found in snapshot.interfaces.values()
        for pnn, interfaces in found.items()
    )


def _is_moving(connection: Connection, nodes: Collection[NodeEntry], address: str) -> bool:
    """True if the leader has just given the address to a healthy node."""
    placements = connection.try_ask(Control.GET_PLACEMENTS, SockAddr(address)) or Placements()
    return any(
        node.pnn == each.reason.pnn
        and not node.flags
        and abs(time.time() - each.reason.wall_us / 1e6) < TRANSIENT_S
        for each in placements.entries
        for node in nodes
    )


def _recovery(
    connection: Connection, nodes: Collection[NodeEntry], leader: int | None, report: ReasonReport
) -> tuple[bool, float | None]:
    """Whether the cluster is in a recovery, and for how many seconds if that is known.

    A node that is inactive, suspended or starting is in recovery mode while the others serve, so it asks the
    leader. One that has only just started does not know all links and flags yet, and reports its own
    recovery.
    """
    if connection.control(Control.GET_RECMODE).status == RecoveryMode.NORMAL:
        return False, None
    own = [each for each in report.standing.entries if each.pnn == connection.pnn]
    is_starting = any(condition_of(each).code == codes.NODE_STARTING for each in own)
    is_active = connection.pnn in active(nodes) and not any(each.kind == SUSPENDED for each in own)
    is_joining = is_starting and 0 < report.recovering_ms < 1000 * TRANSIENT_S
    is_member = is_active and (is_joining or not is_starting)
    if not is_member and leader is not None and leader != connection.pnn and leader in active(nodes):
        modes = connection.controls(Control.GET_RECMODE, nodes=[leader], timeout_s=SETTLE_S)
        if leader not in modes or modes[leader].status == RecoveryMode.NORMAL:
            return leader not in modes, None
        reports = connection.ask_each(Control.GET_REASONS, leader, nodes=[leader], timeout_s=SETTLE_S)
        report = reports.get(leader, ReasonReport())
    elif not report.recovering_ms:
        # The recovery has begun after this node was asked for its reasons.
        report = connection.try_ask(Control.GET_REASONS, connection.pnn) or report
    return True, report.recovering_ms / 1000 or None


def _address_holders(
    connection: Connection, nodes: Collection[NodeEntry], pnns: Collection[int], timeout_s: float
) -> dict[str, int | None]:
    """By address, the node that serves it, None if there is none.

    Each node is asked for its own addresses. For a node that does not answer, this node's view is used.
    """
    local_view = {each.address.host: each.pnn for each in addresses_of(connection, connection.pnn)}
    active_pnns = active(nodes)
    replies = connection.ask_each(Control.GET_PUBLIC_IPS, nodes=pnns, timeout_s=timeout_s)
    found: dict[str, int | None] = dict.fromkeys(local_view)
    for pnn, reply in replies.items():
        for each in reply.ips:
            host = each.address.host
            found[host] = pnn if each.pnn == pnn else found.get(host)
    for address, pnn in local_view.items():
        if found[address] is None and pnn in active_pnns and pnn not in replies:
            found[address] = pnn
    return found


def _limited_addresses(
    hosts: Mapping[str, frozenset[int]],
    reported: Collection[str],
    nodes: Collection[NodeEntry],
    suspended: set[int],
    own_pnn: int,
) -> dict[str, int | None]:
    """As `_address_holders`, for addresses whose nodes have not answered, or are all suspended.

    A node that is suspended itself cannot know what the nodes beyond its reach serve.
    """
    found: dict[str, int | None] = {}
    for each in unreported(hosts, reported, active(nodes)):
        if each.pnn != UNKNOWN_PNN:
            found[each.address.host] = each.pnn
        elif own_pnn not in suspended:
            found[each.address.host] = None
    silent = suspended.intersection(connected(nodes))
    return found | {address: None for address, pnns in hosts.items() if pnns <= silent}


def _interfaces(
    connection: Connection, address: str, nodes: Collection[int], timeout_s: float
) -> dict[int, tuple[Iface, ...]]:
    """By pnn, for each node that knows the address: the interfaces that may carry it."""
    replies = connection.ask_each(
        Control.GET_PUBLIC_IP_INFO, SockAddr(address), nodes=nodes, timeout_s=timeout_s
    )
    return {pnn: info.ifaces for pnn, info in replies.items()}


def _is_failover_disabled(connection: Connection) -> bool:
    """True if other software moves the cluster's public addresses ([failover] disabled)."""
    report = connection.try_ask(Control.CONFIGURE, ConfigurationRequest(ConfigurationOperation.READ))
    # `config.facts` would import all of the configuration's code, a third of the time of `ctdbctl status`.
    return report is not None and "[failover] disabled = true" in report.running.split("\n")
