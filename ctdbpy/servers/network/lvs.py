# SPDX-License-Identifier: GPL-3.0-or-later
"""LVS: one address for the whole cluster. A director node spreads its connections over the nodes of a group.

Every node has the address on its loopback interface, but only the director answers for it. Changes to the
kernel's tables are limited to nodes that come or go, so connections through the other nodes continue.

Besides events this answers `leader`, `list` and `status` for `ctdb lvs`.
"""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.services.lists import read_members
from ctdbpy.errors import ServiceError
from ctdbpy.runtime import commands, connections, ctdb_tool
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.network import address_conflict, groups, iproute
from ctdbpy.servers.network.iproute import ip, try_ip

#: A client stays with its node for this time, close to the kernel's maximum.
PERSISTENCE_S: Final = "1999999"
SCHEDULER: Final = "lc"
_TIMEOUT_S: Final = 5.0
_EXIT_NO_LEADER: Final = 255
_PROTOCOL_FLAGS: Final = ("-t", "-u")
_LOCALHOST: Final = "127.0.0.1"


@dataclass(frozen=True, slots=True)
class LvsOptions:
    """The LVS options in script.options. interface: may be "" on a node that is never the director."""

    nodes: Path
    address: str
    interface: str


@dataclass(frozen=True, slots=True)
class _Role:
    """How this node is set up. servers: the other nodes to which a director forwards clients."""

    director: bool
    servers: list[str]


_ROLE: Final = StateFile("lvs.json", _Role)


def run(node: Node, event: Event) -> None:
    """Handle an event, or a query from the `ctdb` tool. Raises ServiceError."""
    if event.name in ("leader", "list", "status"):
        _handle_query(node, event.name)
        return
    if not node.option("CTDB_LVS_NODES"):
        return
    options = read_options(node)
    if shutil.which("ipvsadm") is None:
        raise ServiceError(
            "cannot use LVS: there is no program 'ipvsadm'; install it, or unset CTDB_LVS_NODES"
        )
    match event.name:
        case "startup":
            # Other interfaces must not answer ARP requests for the loopback interface's addresses, or
            # announce them.
            iproute.set_sysctl("ipv4/conf/all/arp_ignore", "3")
            iproute.set_sysctl("ipv4/conf/all/arp_announce", "2")
            _become_real_server(options)
            _ROLE.delete(node)
        case "ipreallocated":
            try:
                _update(node, options)
            except ServiceError as error:
                # Only warn: a takeover run would not be repeated for this. The next `monitor` retries,
                # and reports it.
                node.warnings.append(str(error))
                _ROLE.delete(node)
        case "monitor":
            if options.interface:
                iproute.require_link(options.interface)
            _update(node, options)
        case "shutdown":
            _clear_services(options)
            try_ip("addr", "del", f"{options.address}/32", "dev", "lo")
            _ROLE.delete(node)
        case _:
            pass  # other events are ignored


def read_options(node: Node) -> LvsOptions:
    """Read and check the options. Raises ServiceError."""
    nodes = Path(node.option("CTDB_LVS_NODES"))
    members = read_members(nodes, "CTDB_LVS_NODES")
    address = node.option("CTDB_LVS_PUBLIC_IP")
    try:
        IPv4Address(address)
    except ValueError:
        raise node.option_error("CTDB_LVS_PUBLIC_IP", "it must be an IPv4 address") from None
    interface = node.option("CTDB_LVS_PUBLIC_IFACE")
    if not interface and not groups.is_follower_only(node, members):
        raise node.option_error(
            "CTDB_LVS_PUBLIC_IFACE", f"it must be set on a node that is not follower-only in '{nodes}'"
        )
    return LvsOptions(nodes, address, interface)


def _update(node: Node, options: LvsOptions) -> None:
    """Set this node up as the director, or as a server behind it. Raises ServiceError."""
    members = read_members(options.nodes, "CTDB_LVS_NODES")
    nodes = ctdb_tool.node_statuses(node)
    leaders = groups.usable_nodes((member for member in members if member.may_lead), nodes)
    is_director = bool(leaders) and leaders[0].is_local
    servers = (
        [each.address for each in groups.usable_nodes(members, nodes) if not each.is_local]
        if is_director
        else []
    )
    before = _ROLE.read(node)
    current = _Role(is_director, servers)
    if before == current:
        if is_director:
            was_lost = address_conflict.has_left(node, options.address)
            ip("addr", "replace", f"{options.address}/32", "dev", "lo", *groups.lifetime_arguments(node))
            if was_lost:
                ctdb_tool.run(node, "gratarp", options.address, options.interface)
            _watch_address(node, options)
        elif not is_local_address(options.address):
            _set_address(options, "scope", "host")
        return
    # Forget the old state first. If a step below fails, the next event starts from scratch.
    _ROLE.delete(node)
    before = before or _Role(director=False, servers=[])
    if is_director and before.director:
        _change_servers(options, set(before.servers), set(servers))
    elif is_director:
        _become_director(node, options, servers)
    else:
        _become_real_server(options)
        if before.director:
            connections.kill(options.address)
    _ROLE.write(node, current)


def _become_director(node: Node, options: LvsOptions, servers: list[str]) -> None:
    _clear_services(options)
    connections.kill(options.address)
    _set_address(options, *groups.lifetime_arguments(node))
    for service in _PROTOCOL_FLAGS:
        _ipvsadm("-A", service, options.address, "-p", PERSISTENCE_S, "-s", SCHEDULER)
    for server in servers:
        _add_server(options, server)
    for service in _PROTOCOL_FLAGS:
        _ipvsadm("-a", service, options.address, "-r", _LOCALHOST)
    ctdb_tool.run(node, "gratarp", options.address, options.interface)
    _watch_address(node, options)


def _watch_address(node: Node, options: LvsOptions) -> None:
    address_conflict.ensure_watcher(node, f"{options.address}/32", "lo", options.interface)


def _change_servers(options: LvsOptions, before: set[str], current: set[str]) -> None:
    for server in sorted(before - current):
        for service in _PROTOCOL_FLAGS:
            _ipvsadm("-d", service, options.address, "-r", server)
    for server in sorted(current - before):
        _add_server(options, server)


def _add_server(options: LvsOptions, server: str) -> None:
    for service in _PROTOCOL_FLAGS:
        # `-g`: packets reach the server unchanged, and it answers the client directly.
        _ipvsadm("-a", service, options.address, "-r", server, "-g")


def _become_real_server(options: LvsOptions) -> None:
    _clear_services(options)
    # With scope host the kernel does not answer ARP requests for the address.
    _set_address(options, "scope", "host")


def _set_address(options: LvsOptions, *ip_args: str) -> None:
    try_ip("addr", "del", f"{options.address}/32", "dev", "lo")
    ip("addr", "add", f"{options.address}/32", "dev", "lo", *ip_args)


def _clear_services(options: LvsOptions) -> None:
    for service in _PROTOCOL_FLAGS:
        commands.run(["ipvsadm", "-D", service, options.address], timeout_s=_TIMEOUT_S, check=False)


def _ipvsadm(*arguments: str) -> None:
    commands.run(["ipvsadm", *arguments], timeout_s=_TIMEOUT_S)


def _handle_query(node: Node, query: str) -> None:
    nodes = Path(node.option("CTDB_LVS_NODES", str(node.base / "lvs_nodes")))
    members = read_members(nodes, "CTDB_LVS_NODES")
    match query:
        case "status":
            groups.show_status(node, members)
        case "list":
            for each in groups.usable_nodes(members, ctdb_tool.node_statuses(node)):
                node.output.append(f"{each.pnn} {each.address}")
        case _:
            candidates = groups.usable_nodes(
                (member for member in members if member.may_lead), ctdb_tool.node_statuses(node)
            )
            if not candidates:
                raise SystemExit(_EXIT_NO_LEADER)
            node.output.append(str(candidates[0].pnn))
