# SPDX-License-Identifier: GPL-3.0-or-later
"""The routes by which the lock node answers through forwarders, and each node's IPv6 address for that.

All functions raise ServiceError.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_address
from typing import Any, Final

from ctdbpy.host.ip import netlink, stand_in
from ctdbpy.runtime import commands
from ctdbpy.servers.nfs.locking.forwarding import sysctls
from ctdbpy.servers.nfs.locking.forwarding.routing import (
    CLIENTS_MARK,
    NODES_MAX,
    NODES_NETWORK,
    PROBE_CLIENTS,
    LockRouting,
    mark,
)

#: A routing table for each forwarder, and a last one for answers that have no mark yet.
_TABLES: Final = [str(45990000 + number) for number in range(NODES_MAX + 1)]
_PREFERENCE: Final = 9000
#: systemd-networkd removes the rules and routes of other programs, except those with this protocol.
_PROTOCOL: Final = "protocol kernel"
_TIMEOUT_S: Final = 5.0
#: RTNLGRP_IPV4_ROUTE, _RULE and _NETCONF of linux/rtnetlink.h, and the same for IPv6.
_ROUTING_GROUPS: Final = sum(1 << group - 1 for group in (7, 8, 24, 11, 19, 25))


def open_events() -> socket.socket:
    """Open a socket that becomes readable when links, addresses, routing or its settings change."""
    return netlink.open_events(netlink.LINKS_AND_ADDRESSES | _ROUTING_GROUPS)


def ensure(routing: LockRouting) -> bool:
    """Add the addresses, routing rules and routes that are missing. Returns True if any was."""
    for version in routing.versions if routing.lock_node is not None else ():
        _follow_source_rules(
            version, {each: routing.clients_mark(each) for each in routing.public_of(version)}
        )
    is_lock_node = routing.lock_node == routing.pnn
    if routing.lock_node is None or not (is_lock_node or 6 in routing.versions):
        return False
    interfaces = _interfaces_by_address()
    interface = interfaces.get(routing.nodes[routing.pnn], "lo")
    # Without the private subnet, no forwarder can be a gateway. The second path has its own routes for IPv4.
    is_cut_off = bool(routing.peers) and routing.nodes[routing.pnn] not in interfaces
    was_missing = False
    for version in routing.versions:
        lines = []
        if version == 6:
            if is_cut_off or not sysctls.has_ipv6(interface):
                continue  # The probe reports it, and IPv4 clients are served.
            if (own := routing.address(routing.pnn, 6)) not in interfaces:
                # Deprecated, so that other connections of the host do not use it as their source.
                cidr = f"{own}/{NODES_NETWORK.prefixlen}"
                lines.append(f"address replace {cidr} dev {interface} nodad preferred_lft 0")
        if is_lock_node:
            lines += _missing_routes(routing, version, interface, is_cut_off=is_cut_off)
        _change(version, lines)
        was_missing |= bool(lines)
    return was_missing


def remove() -> None:
    """Remove all that `ensure` has ever added."""
    for version in (4, 6) if sysctls.has_ipv6() else (4,):
        lines = [f"rule del lookup {each['table']}" for each in _rules(version)]
        lines += [f"route del default table {each['table']}" for each in _routes(version)]
        _change(version, lines)
        _follow_source_rules(version, {})
    for address, interface in _interfaces_by_address().items():
        if ip_address(address) in NODES_NETWORK:
            _change(6, [f"address del {address}/{NODES_NETWORK.prefixlen} dev {interface}"])


def is_behind_router(address: str) -> bool:
    """Whether this host reaches an IPv4 address through a gateway."""
    return "gateway" in _query("-4", "route", "get", address)[0]


def _follow_source_rules(version: int, marks: Mapping[str, int]) -> None:
    """Repeat the rules for public source addresses, such as those of 13.per_ip_routing, for their marks.

    A packet is routed before NAT gives it the public address.
    """
    wanted, present = set(), set()
    for rule in _query(f"-{version}", "rule", "show"):
        found = int(rule.get("fwmark", "0"), 16)
        if found >> 16 == CLIENTS_MARK >> 16:
            present.add((found, rule["table"]))
        elif rule.get("src") in marks and rule.keys() - {"protocol"} == {"priority", "src", "table"}:
            wanted.add((marks[rule["src"]], rule["table"]))
    lines = [
        f"rule {verb} pref {_PREFERENCE + 2} fwmark {number} lookup {table} {_PROTOCOL}"
        for verb, rules in (("del", present - wanted), ("add", wanted - present))
        for number, table in sorted(rules)
    ]
    _change(version, lines)


def _missing_routes(routing: LockRouting, version: int, interface: str, *, is_cut_off: bool) -> Iterator[str]:
    """Packets with a forwarder's mark go through that forwarder: they answer what it has forwarded."""
    wanted: list[tuple[str, str, str | None]] = [
        (_TABLES[pnn], f"pref {_PREFERENCE} fwmark {mark(pnn)}", routing.address(pnn, version))
        for pnn in routing.peers
    ]
    # The kernel needs some route for an answer before nftables can mark it. The lock node may have none to a
    # probe's client, nor to IPv6 clients while it hosts no IPv6 address.
    unmarked = f"to {PROBE_CLIENTS[4]}" if version == 4 else f"from {NODES_NETWORK} fwmark 0/0xffffffff"
    wanted.append((_TABLES[-1], f"pref {_PREFERENCE + 1} {unmarked}", None))
    tables = {each["table"] for each in _rules(version)}
    next_hops = {(each["table"], each.get("gateway") or each.get("dev")) for each in _routes(version)}
    for table, selector, gateway in wanted:
        if table not in tables:
            yield f"rule add {selector} lookup {table} {_PROTOCOL}"
        if gateway and is_cut_off:
            continue
        if (table, gateway or interface) not in next_hops:
            next_hop = f"via {gateway}" if gateway else f"dev {interface}"
            yield f"route replace default {next_hop} table {table} {_PROTOCOL}"


def _rules(version: int) -> list[dict[str, Any]]:
    return [each for each in _query(f"-{version}", "rule", "show") if each.get("table") in _TABLES]


def _routes(version: int) -> list[dict[str, Any]]:
    defaults = _query(f"-{version}", "route", "show", "default", "table", "all")
    return [each for each in defaults if each.get("table") in _TABLES]


def _interfaces_by_address() -> dict[str, str]:
    return {
        each["local"]: link["ifname"]
        for link in _query("address", "show")
        for each in link["addr_info"]
        if each.get("metric") not in (stand_in.METRIC, netlink.KEPT_METRIC)
    }


def _query(*args: str) -> list[dict[str, Any]]:
    output = commands.run(["ip", "-json", "-Numeric", *args], timeout_s=_TIMEOUT_S).output
    return list(json.loads(output or "[]"))


def _change(version: int, lines: Sequence[str]) -> None:
    if lines:
        commands.run(
            ["ip", f"-{version}", "-batch", "-"], timeout_s=_TIMEOUT_S, input="\n".join(lines) + "\n"
        )
