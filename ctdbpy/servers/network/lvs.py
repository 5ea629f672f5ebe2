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
from ctdbpy.runtime.event import ScriptEvent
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


def run(event: ScriptEvent) -> None:
    """Handle an event, or a query from the `ctdb` tool. Raises ServiceError."""
    if event.name in ("leader", "list", "status"):
        _handle_query(event)
        return
    if not event.option("CTDB_LVS_NODES"):
        return
    options = read_options(event)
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
            _ROLE.delete(event)
        case "ipreallocated":
            try:
                _update(event, options)
            except ServiceError as error:
                # Only warn: a takeover run would not be repeated for this. The next `monitor` retries,
                # and reports it.
                event.warnings.append(str(error))
                _ROLE.delete(event)
        case "monitor":
            if options.interface:
                iproute.require_link(options.interface)
            _update(event, options)
        case "shutdown":
            _clear_services(options)
            try_ip("addr", "del", f"{options.address}/32", "dev", "lo")
            _ROLE.delete(event)
        case _:
            pass  # other events are ignored


def read_options(event: ScriptEvent) -> LvsOptions:
    """Read and check the options. Raises ServiceError."""
    nodes = Path(event.option("CTDB_LVS_NODES"))
    members = read_members(nodes, "CTDB_LVS_NODES")
    address = event.option("CTDB_LVS_PUBLIC_IP")
    try:
        IPv4Address(address)
    except ValueError:
        raise event.option_error("CTDB_LVS_PUBLIC_IP", "it must be an IPv4 address") from None
    interface = event.option("CTDB_LVS_PUBLIC_IFACE")
    if not interface and not groups.is_follower_only(event, members):
        raise event.option_error(
            "CTDB_LVS_PUBLIC_IFACE", f"it must be set on a node that is not follower-only in '{nodes}'"
        )
    return LvsOptions(nodes, address, interface)


def _update(event: ScriptEvent, options: LvsOptions) -> None:
    """Set this node up as the director, or as a server behind it. Raises ServiceError."""
    members = read_members(options.nodes, "CTDB_LVS_NODES")
    nodes = ctdb_tool.node_statuses(event)
    leaders = groups.usable_nodes((member for member in members if member.may_lead), nodes)
    is_director = bool(leaders) and leaders[0].is_local
    servers = (
        [node.address for node in groups.usable_nodes(members, nodes) if not node.is_local]
        if is_director
        else []
    )
    before = _ROLE.read(event)
    current = _Role(is_director, servers)
    if before == current:
        if is_director:
            was_lost = address_conflict.has_left(event, options.address)
            ip("addr", "replace", f"{options.address}/32", "dev", "lo", *groups.lifetime_arguments(event))
            if was_lost:
                ctdb_tool.run(event, "gratarp", options.address, options.interface)
            _watch_address(event, options)
        elif not is_local_address(options.address):
            _set_address(options, "scope", "host")
        return
    # Forget the old state first. If a step below fails, the next event starts from scratch.
    _ROLE.delete(event)
    before = before or _Role(director=False, servers=[])
    if is_director and before.director:
        _change_servers(options, set(before.servers), set(servers))
    elif is_director:
        _become_director(event, options, servers)
    else:
        _become_real_server(options)
        if before.director:
            connections.kill(options.address)
    _ROLE.write(event, current)


def _become_director(event: ScriptEvent, options: LvsOptions, servers: list[str]) -> None:
    _clear_services(options)
    connections.kill(options.address)
    _set_address(options, *groups.lifetime_arguments(event))
    for service in _PROTOCOL_FLAGS:
        _ipvsadm("-A", service, options.address, "-p", PERSISTENCE_S, "-s", SCHEDULER)
    for server in servers:
        _add_server(options, server)
    for service in _PROTOCOL_FLAGS:
        _ipvsadm("-a", service, options.address, "-r", _LOCALHOST)
    ctdb_tool.run(event, "gratarp", options.address, options.interface)
    _watch_address(event, options)


def _watch_address(event: ScriptEvent, options: LvsOptions) -> None:
    address_conflict.ensure_watcher(event, f"{options.address}/32", "lo", options.interface)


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


def _handle_query(event: ScriptEvent) -> None:
    nodes = Path(event.option("CTDB_LVS_NODES", str(event.base / "lvs_nodes")))
    members = read_members(nodes, "CTDB_LVS_NODES")
    match event.name:
        case "status":
            groups.show_status(event, members)
        case "list":
            for node in groups.usable_nodes(members, ctdb_tool.node_statuses(event)):
                event.output.append(f"{node.pnn} {node.address}")
        case _:
            candidates = groups.usable_nodes(
                (member for member in members if member.may_lead), ctdb_tool.node_statuses(event)
            )
            if not candidates:
                raise SystemExit(_EXIT_NO_LEADER)
            event.output.append(str(candidates[0].pnn))
