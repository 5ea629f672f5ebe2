# SPDX-License-Identifier: GPL-3.0-or-later
"""Public addresses: list them, move them between nodes, add and delete them."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import Final

from ctdbpy.client.connection import Connection, Refused
from ctdbpy.client.nodes import Cluster, active, connected
from ctdbpy.client.quorum import profiles_of
from ctdbpy.errors import ClientError, InvalidArgument, ProtocolError
from ctdbpy.wire import srvids
from ctdbpy.wire.addresses import AddrInfo, PublicIp, PublicIpList, SockAddr
from ctdbpy.wire.constants import BROADCAST_CONNECTED, UNKNOWN_PNN
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import ConfigurationOperation, ConfigurationRequest
from ctdbpy.wire.profiles import FORWARDED_CLIENTS

#: Number of tries, and the wait after each. Both as in upstream's tool.
TRIES: Final = 5
TRY_AGAIN_S: Final = 3.0


def parse_address(text: str) -> SockAddr:
    """Parse an address without a port. Raises ClientError."""
    try:
        return SockAddr.of(str(ipaddress.ip_address(text)))
    except (ValueError, ProtocolError):
        raise InvalidArgument(f"cannot use '{text}': it is not an address") from None


def parse_endpoint(text: str) -> SockAddr:
    """Parse an address and a port, as in 192.0.2.1:445 or [2001:db8::1]:445. Raises ClientError."""
    host, _, port = text.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    if not port.isdecimal() or int(port) > 65535:
        raise InvalidArgument(f"cannot use '{text}': it is not an address and a port")
    return replace(parse_address(host), port=int(port))


def parse_network(text: str) -> tuple[SockAddr, int]:
    """Parse an address and its prefix length, as in 192.0.2.1/24. Raises ClientError."""
    host, slash, bits = text.partition("/")
    address = parse_address(host)
    if not slash or not bits.isdecimal() or int(bits) > (128 if address.is_ipv6 else 32):
        raise InvalidArgument(
            f"cannot use '{text}': write an address and its prefix length, as in 192.0.2.1/24"
        )
    return address, int(bits)


def addresses_of(connection: Connection, destnode: int) -> list[PublicIp]:
    """The public addresses that a node knows, sorted, each with the node that serves it in its view."""
    found: PublicIpList = connection.ask(Control.GET_PUBLIC_IPS, destnode=destnode)
    return in_order(found.ips)


def all_addresses(connection: Connection, nodes: Collection[int], timeout_s: float) -> list[PublicIp]:
    """The public addresses of several nodes, sorted.

    The node of an address is the one that says that it serves the address itself. What a node says about
    other nodes may be out of date and is ignored. Nodes that do not answer in time are left out.
    """
    merged: dict[SockAddr, PublicIp] = {}
    for pnn, found in connection.ask_each(Control.GET_PUBLIC_IPS, nodes=nodes, timeout_s=timeout_s).items():
        for each in found.ips:
            if each.pnn == pnn:
                merged[each.address] = each
            else:
                merged.setdefault(each.address, PublicIp(UNKNOWN_PNN, each.address))
    return in_order(merged.values())


def address_hosts(connection: Connection) -> dict[str, frozenset[int]]:
    """The nodes that may host each address, if cluster.yaml limits them. Other nodes do not know it."""
    report = connection.try_ask(Control.CONFIGURE, ConfigurationRequest(ConfigurationOperation.LIST_HOSTS))
    facts = (line.partition(" = ") for line in (report.running.splitlines() if report else ()))
    return {SockAddr.of(address).host: frozenset(map(int, pnns.split())) for address, _equals, pnns in facts}


def unreported(
    hosts: Mapping[str, frozenset[int]], reported: Collection[str], active_pnns: Collection[int]
) -> list[PublicIp]:
    """The addresses of `address_hosts` that no node has reported, because none of their nodes has answered.

    If one of these nodes is active, it is only slow, and is taken to serve the address.
    """
    return [
        PublicIp(min(pnns.intersection(active_pnns), default=UNKNOWN_PNN), SockAddr.of(address))
        for address, pnns in hosts.items()
        if address not in reported
    ]


def in_order(ips: Collection[PublicIp]) -> list[PublicIp]:
    """Sort IPv4 before IPv6, each by number."""
    return sorted(
        ips, key=lambda each: (each.address.is_ipv6, ipaddress.ip_address(each.address.host).packed)
    )


def move(cluster: Cluster, address: SockAddr, pnn: int, *, keeps_clients: bool = False) -> str:
    """Move an address to a node. Raises ClientError, for example if the node cannot host the address.

    keeps_clients: let its SMB clients stay on their node. Returns why they were cut off all the same, or "".
    """
    connection = cluster.connection
    duration = (2 * int(connection.timeout_s)).to_bytes(4, "little")
    connection.message(BROADCAST_CONNECTED, srvids.SRVID_DISABLE_IP_CHECK, duration)
    hosts = [each.address for each in addresses_of(connection, pnn)]
    if address not in hosts:
        raise ClientError(
            f"cannot move {address} to node {pnn}: it is not in this node's list of public addresses"
        )
    request = PublicIp(pnn, address)
    others = active(cluster.nodes(), without=pnn)
    able = forwarding_nodes(connection) if keeps_clients else set()
    problem = ""
    if older := [each for each in others if each not in able]:
        if keeps_clients and any(PublicIp(each, address) in addresses_of(connection, each) for each in older):
            problem = "the node that had the address runs an older release"
        cluster.everywhere(Control.RELEASE_IP, request, older)
    for each in able.intersection(others):
        problem = connection.ask(Control.MOVE_IP, request, destnode=each) or problem
    connection.ask(Control.MOVE_IP if pnn in able else Control.TAKEOVER_IP, request, destnode=pnn)
    # As after a takeover run, so that clients of the witness service are told. A failing script is logged.
    connection.controls(Control.IPREALLOCATED, nodes=active(cluster.nodes()))
    return problem


def forwarding_nodes(connection: Connection) -> set[int]:
    """The nodes whose release can keep and forward SMB clients."""
    return {pnn for pnn, each in profiles_of(connection).items() if FORWARDED_CLIENTS in each.features}


def add(connection: Connection, pnn: int, address: SockAddr, bits: int, iface: str) -> bool:
    """Add an address to a node. Returns False if the node has it already. Raises ClientError."""
    if any(each.address == address for each in addresses_of(connection, pnn)):
        return False
    request = AddrInfo(address, bits, iface)
    try:
        # Only one try: the reasons for a refusal, such as a missing interface, do not go away by themselves.
        connection.ask(Control.ADD_PUBLIC_IP, request, destnode=pnn)
    except Refused as error:
        raise Refused(f"cannot add {address} to node {pnn}: {error.reason}", error.status) from None
    connection.message(BROADCAST_CONNECTED, srvids.SRVID_REBALANCE_NODE, pnn.to_bytes(4, "little"))
    return True


def keep_trying(
    connection: Connection, deed: Callable[[], object], failed: Callable[[ClientError], None] = lambda _: None
) -> None:
    """Call `deed` up to TRIES times, because a takeover run may make it fail. `failed` gets each error.

    Raises the ClientError of the last try.
    """
    for left in reversed(range(TRIES)):
        try:
            deed()
            return
        except ClientError as error:
            failed(error)
            if not left:
                raise
        connection.listen(srvids.SRVID_IPREALLOCATED)
        connection.message_to(srvids.SRVID_IPREALLOCATED, timeout_s=TRY_AGAIN_S)


def delete(connection: Connection, pnn: int, address: SockAddr) -> bool:
    """Delete an address from a node. Returns False if the node does not have it. Raises ClientError."""
    if all(each.address != address for each in addresses_of(connection, pnn)):
        return False
    connection.ask(Control.DEL_PUBLIC_IP, AddrInfo(address), destnode=pnn)
    return True


def reload(cluster: Cluster, pnns: Collection[int]) -> None:
    """Make nodes read their public addresses again, then distribute the addresses. Raises ClientError."""
    reachable = connected(cluster.nodes())
    cluster.hold_up(srvids.SRVID_DISABLE_TAKEOVER_RUNS, reachable, 2 * int(cluster.connection.timeout_s))
    try:
        cluster.everywhere(Control.RELOAD_PUBLIC_IPS, None, pnns)
    finally:
        cluster.hold_up(srvids.SRVID_DISABLE_TAKEOVER_RUNS, reachable, 0)
    cluster.take_over()
