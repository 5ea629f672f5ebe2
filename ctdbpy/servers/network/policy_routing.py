# SPDX-License-Identifier: GPL-3.0-or-later
"""Policy routing: packets from a public address use routes of their own, on any node that has the address.

Each address has a routing table, named `ctdb.ADDRESS` in iproute2's rt_tables, and a rule that sends packets
from the address to this table. All rules with the preference CTDB_PER_IP_ROUTING_RULE_PREF belong to this
script, and it may delete them.
"""

from __future__ import annotations

import fcntl
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import ip_interface
from pathlib import Path
from typing import Final

from ctdbpy.config.services.lists import AUTO, Route, read_routes
from ctdbpy.errors import ClientError, ServiceError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.runtime import configured, ctdb_tool
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.servers.network import iproute
from ctdbpy.servers.network.iproute import ip, query_ip, try_ip
from ctdbpy.wire.controls import Control
from ctdbpy.wire.forwarding import KeptClients

PREFIX: Final = "ctdb."
#: Numbers of the tables default, main and local.
_RESERVED: Final = range(253, 256)
_PREFERENCE_MAX: Final = 32765
_TABLE_MAX: Final = 0xFFFFFFFF
#: How many copies of a rule are deleted: the kernel accepts the same rule more than once.
_RULES_MAX: Final = 8
_DAEMON_TIMEOUT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class RoutingOptions:
    """The values in script.options. routes: by public address; one without routes has no table."""

    routes: dict[str, list[Route]]
    preference: int
    tables: range


def run(node: Node, event: Event) -> None:
    """Handle an event. Raises ServiceError."""
    if not node.option("CTDB_PER_IP_ROUTING_CONF"):
        return
    options = read_options(node)
    match event.name:
        case "startup":
            _remove_all(options)
            iproute.set_sysctl("ipv4/conf/all/arp_filter", "1")
        case "takeip":
            interface, address, _ = event.arguments
            _add(node, options, address, interface)
        case "updateip":
            _, interface, address, _ = event.arguments
            _add(node, options, address, interface)
        case "releaseip":
            _, address, _ = event.arguments
            if address not in _kept_addresses(node):
                _remove(options, address)
        case "ipreallocated":
            _reconcile(node, options)
        case "reconfigure":
            _reconcile(node, options, force=True)
        case "shutdown":
            _remove_all(options)
            _remove_table_names(node)
        case _:
            pass  # other events are ignored


def read_options(node: Node) -> RoutingOptions:
    """Read and check the options. Raises ServiceError."""
    preference = node.option_int("CTDB_PER_IP_ROUTING_RULE_PREF", 0, minimum=1, maximum=_PREFERENCE_MAX)
    if not preference:
        raise node.option_error(
            "CTDB_PER_IP_ROUTING_RULE_PREF", f"it must be set, from 1 to {_PREFERENCE_MAX}"
        )
    low = node.option_int("CTDB_PER_IP_ROUTING_TABLE_ID_LOW", 0, minimum=1, maximum=_TABLE_MAX)
    high = node.option_int("CTDB_PER_IP_ROUTING_TABLE_ID_HIGH", 0, minimum=1, maximum=_TABLE_MAX)
    if not low or not low < high:
        raise node.option_error(
            "CTDB_PER_IP_ROUTING_TABLE_ID_LOW", "it must be set, and less than …TABLE_ID_HIGH"
        )
    if low < _RESERVED.stop and _RESERVED.start <= high:
        raise node.option_error(
            "CTDB_PER_IP_ROUTING_TABLE_ID_LOW", "the tables from it to …HIGH must not include 253 to 255"
        )
    source = node.option("CTDB_PER_IP_ROUTING_CONF")
    routes = _link_routes(node) if source == AUTO else read_routes(Path(source), "CTDB_PER_IP_ROUTING_CONF")
    return RoutingOptions(routes, preference, range(low, high + 1))


def _link_routes(node: Node) -> dict[str, list[Route]]:
    """For each public address, a route to its own network."""
    return {
        each.address: [Route(str(ip_interface(f"{each.address}/{each.prefix}").network), "")]
        for each in configured.public_addresses(node)
    }


# -- one address ----------------------------------------------------------------------------------


def _add(node: Node, options: RoutingOptions, address: str, interface: str) -> None:
    """Set up the rule and the table of an address. Raises ServiceError."""
    routes = options.routes.get(address)
    if not routes:
        return
    table = _ensure_table(node, options, address)
    # First remove an earlier event's rule, perhaps for another interface. Otherwise there would be two.
    _remove(options, address)
    rule = ("from", address, "pref", str(options.preference), "table", table)
    ip(_family(address), "rule", "add", *rule, *iproute.PROTECTED)
    _add_routes(options, address, interface)


def _add_routes(options: RoutingOptions, address: str, interface: str) -> None:
    # Routes without a gateway come first, because a gateway can be used only if a route leads to it.
    for route in sorted(options.routes[address], key=lambda route: bool(route.gateway)):
        via = ["via", route.gateway] if route.gateway else []
        target = (route.destination, *via, "dev", interface, *iproute.PROTECTED, "table", PREFIX + address)
        try:
            ip(_family(address), "route", "replace", *target)
        except ServiceError:
            if not iproute.can_route_from(address):
                return  # The network restarts. `ipreallocated` follows when the interface is back.
            ip(_family(address), "route", "replace", *target)  # It may just have returned.


def _remove(options: RoutingOptions, address: str) -> None:
    table = f"{PREFIX}{address}"
    rule = ("rule", "del", "from", address, "pref", str(options.preference))
    for _ in range(_RULES_MAX):
        if not try_ip(_family(address), *rule):
            break
    try_ip(_family(address), "route", "flush", "table", table)


# -- all addresses ----------------------------------------------------------------------------------


def _reconcile(node: Node, options: RoutingOptions, *, force: bool = False) -> None:
    """Set up rules and tables for the addresses on this node, and remove all others. Raises ServiceError."""
    hosted = ctdb_tool.hosted_addresses(node)
    with_rules = _addresses_with_rules(options)
    kept = _kept_addresses(node)
    for address in with_rules - hosted.keys() - kept.keys():
        node.warnings.append(f"address {address} is not on this node: its rule and routes are removed")
        _remove(options, address)
    for address, via in kept.items():
        for link in query_ip("address", "show", "to", via):
            hosted.setdefault(address, link["ifname"])
    for address, interface in hosted.items():
        if force or address not in with_rules:
            _add(node, options, address, interface)
            continue
        present = query_ip(_family(address), "route", "show", "table", f"{PREFIX}{address}")
        if len(present) < len(options.routes.get(address, ())):
            _ensure_table(node, options, address)
            _add_routes(options, address, interface)


def _kept_addresses(node: Node) -> dict[str, str]:
    """The addresses whose SMB clients stay on this node, each with its fixed address in that network."""
    try:
        with node.connect(timeout_s=_DAEMON_TIMEOUT_S) as connection:
            kept: KeptClients | None = connection.try_ask(Control.GET_KEPT_CLIENTS)
    except ClientError:
        return {}  # A daemon that is gone keeps no clients.
    return {each.address.host: each.via.host for each in kept.addresses} if kept else {}


def _remove_all(options: RoutingOptions) -> None:
    for address in _addresses_with_rules(options):
        _remove(options, address)


def _addresses_with_rules(options: RoutingOptions) -> set[str]:
    """The addresses that have a rule of this script."""
    rules = [rule for family in ("-4", "-6") for rule in query_ip(family, "rule", "show")]
    return {
        str(rule["src"]) for rule in rules if rule.get("priority") == options.preference and "src" in rule
    }


def _family(address: str) -> str:
    return "-6" if ":" in address else "-4"


# -- names of tables --------------------------------------------------------------------------------


def _ensure_table(node: Node, options: RoutingOptions, address: str) -> str:
    """The name of an address's table, which gets a free number if it has none. Raises ServiceError."""
    name = f"{PREFIX}{address}"
    with _lock_rt_tables(node) as path:
        taken = {}
        text = path.read_text(encoding="utf-8", errors="surrogateescape")
        for line in text.splitlines():
            words = line.split()
            if len(words) == 2 and words[0].isdecimal():
                taken[words[1]] = int(words[0])
        if taken.get(name) in options.tables:
            return name
        used = set(taken.values())
        number = next((number for number in options.tables if number not in used), None)
        if number is None:
            raise ServiceError(
                f"cannot route for address '{address}': all tables from {options.tables.start} to "
                f"{options.tables.stop - 1} are taken in '{path}'"
            )
        kept = "".join(f"{line}\n" for line in text.splitlines() if line.split()[1:2] != [name])
        _replace(path, f"{kept}{number}\t{name}\n")
    return name


def _remove_table_names(node: Node) -> None:
    with _lock_rt_tables(node) as path:
        lines = path.read_text(encoding="utf-8", errors="surrogateescape").splitlines()
        _replace(path, "".join(f"{line}\n" for line in lines if not _is_ours(line)))


def _is_ours(line: str) -> bool:
    words = line.split()
    return len(words) == 2 and words[1].startswith(PREFIX)


@contextmanager
def _lock_rt_tables(node: Node) -> Iterator[Path]:
    """Lock iproute2's file with the names of routing tables. Raises ServiceError."""
    path = Path(node.option("CTDB_SYS_ETCDIR", "/etc")) / "iproute2" / "rt_tables"
    lock = node.state / "rt_tables.lock"
    try:
        lock.parent.mkdir(parents=True, exist_ok=True)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        with lock.open("w") as file:
            # Only events of this node take this lock, one at a time, for a few milliseconds.
            fcntl.flock(file, fcntl.LOCK_EX)
            yield path
    except OSError as error:
        raise ServiceError(f"cannot change '{path}': {error.strerror}") from None


def _replace(path: Path, text: str) -> None:
    replace_file(path, text.encode(errors="surrogateescape"), 0o644)
