# SPDX-License-Identifier: GPL-3.0-or-later
"""The NAT gateway: one node of a group routes outgoing traffic for those without a public address.

The gateway has the address CTDB_NATGW_PUBLIC_IP and hides the private network behind it (source NAT). The
other nodes have routes through the gateway, with a high metric. This host's setup is written to a file
that survives a restart of the daemon, so that it can be removed later.

Besides events this answers `leader`, `list` and `status` for `ctdb natgw`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path
from typing import Final

from ctdbpy.config.services.lists import GroupMember, read_members
from ctdbpy.errors import ServiceError
from ctdbpy.host.ip import nftables, table_watch
from ctdbpy.runtime import commands, configured, ctdb_tool
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile
from ctdbpy.servers.network import address_conflict, groups, iproute
from ctdbpy.servers.network.iproute import ip, try_ip

#: Other routes to the same destination usually have a lower metric, and are then preferred.
METRIC: Final = "10"
TABLE: Final = "ctdbpy_natgw"

_EXIT_NO_LEADER: Final = 2
_RULES: Final = """
table ip {table} {{
    chain postrouting {{
        type nat hook postrouting priority srcnat;
        ip saddr {network} ip daddr != {network} oifname "{interface}" snat to {address}
        ip saddr {network} ip daddr != {network} masquerade
    }}
    chain input {{
        type filter hook input priority filter;
        ip daddr {address} tcp flags & (fin | syn | rst | ack) == syn reject
    }}
}}
"""


@dataclass(frozen=True, slots=True)
class NatGatewayOptions:
    """The values in script.options. routes: pairs of destination and gateway; the gateway may be ""."""

    nodes: Path
    network: str
    address: str
    interface: str
    routes: tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class HostSetup:
    """What is set up on this host. address: the gateway's, with its mask. routes: destination and gateway."""

    address: str = ""
    interface: str = ""
    network: str = ""
    routes: tuple[tuple[str, str], ...] = ()


#: All that may be set up now. Addresses and routes outlast the daemon, so this does, too.
_SETUPS: Final = StateFile("natgw.json", list[HostSetup], Lifetime.LASTING)


def run(node: Node, event: Event) -> None:
    """Handle an event, or a query from the `ctdb` tool. Raises ServiceError."""
    match event.name:
        case "leader" | "list" | "status":
            _handle_query(node, event.name)
        case _ if not node.option("CTDB_NATGW_NODES"):
            return
        case "setup":
            read_options(node)
            # An earlier daemon may have been killed while this node was the gateway.
            _apply(node, HostSetup())
        case "startup":
            _check_not_public(node, read_options(node))
            # Otherwise this node would announce private addresses in ARP requests on this interface.
            iproute.set_sysctl("ipv4/conf/all/arp_announce", "2")
        case "ipreallocated" | "updatenatgw":
            try:
                _update(node, read_options(node))
            except ServiceError as error:
                # Only warn: a takeover run would not be repeated for this. The next `monitor` retries,
                # and reports it.
                node.warnings.append(str(error))
        case "monitor":
            options = read_options(node)
            if options.interface:
                iproute.require_link(options.interface)
            _update(node, options)
        case "shutdown" | "removenatgw":
            _apply(node, HostSetup())
        case _:
            pass  # other events are ignored


def read_options(node: Node) -> NatGatewayOptions:
    """Read and check the options. Raises ServiceError."""
    nodes = Path(node.option("CTDB_NATGW_NODES"))
    members = read_members(nodes, "CTDB_NATGW_NODES")
    network = _parse_option(node, "CTDB_NATGW_PRIVATE_NETWORK", _parse_network, "a network as 192.168.1.0/24")
    if not network:
        raise node.option_error("CTDB_NATGW_PRIVATE_NETWORK", "it must be set, as 192.168.1.0/24")
    address = _parse_option(
        node, "CTDB_NATGW_PUBLIC_IP", _parse_interface, "an address with its mask, as 10.0.0.227/24"
    )
    interface = node.option("CTDB_NATGW_PUBLIC_IFACE")
    if not (address and interface) and not groups.is_follower_only(node, members):
        missing = "CTDB_NATGW_PUBLIC_IFACE" if address else "CTDB_NATGW_PUBLIC_IP"
        raise node.option_error(missing, f"it must be set on a node that is not follower-only in '{nodes}'")
    gateway = _parse_option(node, "CTDB_NATGW_DEFAULT_GATEWAY", IPv4Address, "an IPv4 address")
    routes = []
    for route in node.option_list("CTDB_NATGW_STATIC_ROUTES", "0.0.0.0/0"):
        destination, _, own_gateway = route.partition("@")
        try:
            routes.append(
                (str(IPv4Network(destination)), str(IPv4Address(own_gateway)) if own_gateway else gateway)
            )
        except ValueError:
            raise node.option_error(
                "CTDB_NATGW_STATIC_ROUTES", f"'{route}' is not NETWORK/MASK[@GATEWAY]"
            ) from None
    return NatGatewayOptions(nodes, network, address, interface, tuple(routes))


def desired_setup(
    options: NatGatewayOptions, nodes: list[ctdb_tool.NodeStatus], members: list[GroupMember]
) -> HostSetup:
    """What should be set up on this host. Raises ServiceError if no node can be the gateway."""
    gateway = groups.choose_gateway(members, nodes)
    if gateway is None:
        raise ServiceError(
            f"no node of '{options.nodes}' can be the NAT gateway: all are disabled or disconnected"
        )
    if gateway.is_local:
        routes = tuple((to, via) for to, via in options.routes if via)
        return HostSetup(options.address, options.interface, options.network, routes)
    return HostSetup(routes=tuple((to, gateway.address) for to, _ in options.routes))


def restore_rules(node: Node, address: str) -> None:
    """If this node is the gateway with this address, undo what a firewall has done to its table."""
    setups = _SETUPS.read(node) or []
    if [each.address for each in setups] != [address] or _stamp(setups[0]).is_intact():
        return
    # An event may have deleted the table just now. It has changed the file before.
    if _SETUPS.read(node) == setups:
        with suppress(ServiceError):  # The next `monitor` retries, and reports it.
            _replace_rules(setups[0], [])


def _update(node: Node, options: NatGatewayOptions) -> None:
    members = read_members(options.nodes, "CTDB_NATGW_NODES")
    nodes = ctdb_tool.node_statuses(node)
    try:
        setup = desired_setup(options, nodes, members)
    except ServiceError:
        _apply(node, HostSetup())
        raise
    # A stopped node runs no `monitor` event, which would renew the address. It is the gateway only if there
    # is no better node, so its address does not expire.
    is_permanent = not setup.address or groups.local_node(nodes).has_any_flag("Inactive")
    _apply(node, setup, () if is_permanent else groups.lifetime_arguments(node))
    if options.address and not setup.address and table_watch.exists(f"ip {_table(options.address)}"):
        # The firewall has loaded a copy that was saved on a gateway.
        _replace_rules(setup, [options.address])
    if not is_permanent:
        address_conflict.ensure_watcher(node, setup.address, setup.interface, setup.interface)


def _apply(node: Node, new: HostSetup, lifetime: Sequence[str] = ()) -> None:
    """Set up `new`, and remove everything else that was set up before. Raises ServiceError."""
    old = set(_SETUPS.read(node) or ())
    # Save old and new setup before anything changes. If this process is killed halfway, the next one knows of
    # both.
    _SETUPS.write(node, list({*old, new}))
    old_addresses = {(setup.address, setup.interface) for setup in old if setup.address}
    # The address may have expired, or gone to a successor. Neighbours then have to learn of its return.
    was_lost = bool(lifetime) and address_conflict.has_left(node, new.address)
    for to, via in {route for setup in old for route in setup.routes} - set(new.routes):
        try_ip("route", "del", to, "via", via, "metric", METRIC)
    for address, interface in old_addresses - {(new.address, new.interface)}:
        try_ip("addr", "del", address, "dev", interface)
    if old_addresses or new.address:
        _replace_rules(new, [address for address, _interface in old_addresses])
    if new.address:
        iproute.set_sysctl("ipv4/ip_forward", "1")
        ip("addr", "replace", new.address, "brd", "+", "dev", new.interface, *lifetime)
    for to, via in new.routes:
        _add_route(node, new, to, via)
    if new.address and (was_lost or (new.address, new.interface) not in old_addresses):
        # Last, because it starts a program, and the other nodes already send their packets here.
        _announce(node, new)
    _SETUPS.write(node, [new])


def _add_route(node: Node, setup: HostSetup, destination: str, gateway: str) -> None:
    route = ("route", "replace", destination, "via", gateway, "metric", METRIC, *iproute.PROTECTED)
    try:
        ip(*route)
    except ServiceError:
        source = setup.address.partition("/")[0] or groups.local_node(ctdb_tool.node_statuses(node)).address
        if iproute.can_route_from(source):
            ip(*route)  # The address may just have returned.
        else:
            # The network restarts, or the second path is in use. Neither is a reason to move clients.
            node.warnings.append(f"WARNING: the route to {destination} waits for the interface of {source}")


def _replace_rules(new: HostSetup, old_addresses: list[str]) -> None:
    # One transaction, so that there is no moment without rules. Earlier releases named the table TABLE.
    tables = {TABLE, *map(_table, filter(None, (*old_addresses, new.address)))}
    rules = "".join(nftables.delete_table(f"ip {each}") for each in sorted(tables))
    if new.address:
        host = new.address.partition("/")[0]
        rules += _RULES.format(
            table=_table(new.address), network=new.network, interface=new.interface, address=host
        )
        rules += _stamp(new).commands
    nftables.load(commands.run, rules)


def _stamp(setup: HostSetup) -> table_watch.Stamp:
    """The same in each process, because both events and the watcher load the table."""
    return table_watch.Stamp(f"ip {_table(setup.address)}", text=f"{setup.network} by {setup.interface}")


def _table(address: str) -> str:
    """Named after the gateway's address, because another cluster may have a gateway here, too."""
    return f"{TABLE}_{address.partition('/')[0].replace('.', '_')}"


def _announce(node: Node, new: HostSetup) -> None:
    try:
        ctdb_tool.run(node, "gratarp", new.address.partition("/")[0], new.interface)
    except ServiceError as error:
        # Neighbours repeat their ARP requests anyway, a little later.
        node.warnings.append(str(error))


def _check_not_public(node: Node, options: NatGatewayOptions) -> None:
    host = options.address.partition("/")[0]
    if host in {each.address for each in configured.public_addresses(node)}:
        raise node.option_error("CTDB_NATGW_PUBLIC_IP", "it must not be one of the public addresses")


def _handle_query(node: Node, query: str) -> None:
    nodes = Path(node.option("CTDB_NATGW_NODES", str(node.base / "natgw_nodes")))
    members = read_members(nodes, "CTDB_NATGW_NODES")
    if query == "status":
        groups.show_status(node, members)
        return
    gateway = groups.choose_gateway(members, ctdb_tool.node_statuses(node))
    if query == "leader":
        if gateway is None:
            raise SystemExit(_EXIT_NO_LEADER)
        node.output.append(f"{gateway.pnn} {gateway.address}")
        return
    for member in members:
        marks = ["LEADER"] if gateway is not None and member.address == gateway.address else []
        marks += [] if member.may_lead else ["follower-only"]
        node.output.append("\t".join([member.address, *([",".join(marks)] if marks else [])]))


def _parse_option(node: Node, option: str, parse: Callable[[str], object], rule: str) -> str:
    value = node.option(option)
    try:
        return str(parse(value)) if value else ""
    except ValueError:
        raise node.option_error(option, f"it must be {rule}") from None


def _parse_network(text: str) -> IPv4Network:
    return IPv4Network(text, strict=False)


def _parse_interface(text: str) -> IPv4Interface:
    if "/" not in text:
        raise ValueError
    return IPv4Interface(text)


def watch_address(node: Node, address: str, device: str, interface: str) -> None:
    """The job that watches the address of a gateway or a director, and the gateway's nftables table."""
    address_conflict.watch(node, address, device, interface, lambda: restore_rules(node, address))
