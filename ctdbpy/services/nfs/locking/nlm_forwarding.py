# SPDX-License-Identifier: GPL-3.0-or-later
"""How a node treats lock traffic that arrives at its public addresses: it serves, forwards or drops it.

A forwarder sends this traffic to the lock node's own address and keeps the client's address as the source,
because the lock node's status monitor has to know the client, not the forwarder. By itself the lock node
would then answer the client directly, from an address that the client never contacted. So a forwarder writes
its number into the packets (DSCP). The lock node keeps the number as the connection's mark, and routes
packets with this mark back through the forwarder, which restores the addresses.

All rules are in one nftables table. It is replaced atomically, so there is no moment without rules.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from itertools import product
from pathlib import Path
from typing import Any, Final

from ctdbpy.errors import ServiceError
from ctdbpy.host.ip import nftables
from ctdbpy.services.runtime import commands

FAMILY: Final = "inet"
TABLE: Final = "ctdb_nlm"
#: DSCP has six bits, and 0 means that the packet was not forwarded.
NODES_MAX: Final = 63
#: First mark of connections and packets, first routing table, and the preference of routing rules.
MARK_BASE: Final = 0x4E4C_4D00
TABLE_BASE: Final = 45990000
RULE_PREFERENCE: Final = 9000

_TIMEOUT_S: Final = 5.0
_SYSCTL: Final = Path("/proc/sys/net/ipv4")
_PROTOCOLS: Final = ("tcp", "udp")

_DAY_S: Final = 86400
_CLIENTS_MAX: Final = 65535

Command = dict[str, Any]

_CONNECTION_MARK: Final[Command] = {"ct": {"key": "mark"}}
_CONNECTION_STATE: Final[Command] = {"ct": {"key": "state"}}
_CONNECTION_STATUS: Final[Command] = {"ct": {"key": "status"}}


@dataclass(frozen=True, slots=True)
class LockRouting:
    """What this node should do with lock traffic.

    nodes: each node's own address by pnn; empty while they are unknown.
    lock_node: the pnn of the lock node, or None if there is none.
    public: the addresses that clients may use on this node.
    ports: those of the lock manager and of the status monitor, the same on every node.
    """

    pnn: int
    nodes: dict[int, str]
    lock_node: int | None
    public: tuple[str, ...]
    ports: tuple[int, ...]

    def __str__(self) -> str:
        if self.lock_node is None:
            return "lock traffic is dropped: there is no lock node"
        if self.lock_node == self.pnn:
            return "lock traffic is served by this node"
        return f"lock traffic is forwarded to node {self.lock_node} at '{self.nodes[self.lock_node]}'"


def apply(routing: LockRouting) -> None:
    """Load the rules and routes, then flush the old conntrack entries. Raises ServiceError."""
    if reason := why_not_between(routing.nodes):
        raise ServiceError(f"cannot forward lock traffic: {reason}")
    ensure_routes(routing)
    replace_rules(routing)
    flush_conntrack(routing.ports)


def remove_rules() -> None:
    """Delete the nftables table, if there is one. Raises ServiceError."""
    if shutil.which("nft") and is_applied():
        nftables.load(commands.run, nftables.delete_table(f"{FAMILY} {TABLE}"))


def missing_package() -> str:
    """A package that has to be installed on this host for forwarding, or ""."""
    programs = {"nftables": "nft", "conntrack": "conntrack"}
    return next((package for package, program in programs.items() if not shutil.which(program)), "")


def why_not_on_host(public: Sequence[str]) -> str:
    """Why this host cannot forward the lock traffic of all these public addresses, or ""."""
    if package := missing_package():
        return f"{package} is not installed"
    if not os.access(_SYSCTL / "ip_forward", os.W_OK):
        return f"'{_SYSCTL}' is read-only"
    not_ipv4 = [address for address in public if not _is_ipv4(address)]
    return f"public address '{not_ipv4[0]}' is not an IPv4 address" if not_ipv4 else ""


def why_not_between(nodes: Mapping[int, str]) -> str:
    """Why lock traffic cannot be forwarded between the nodes with these own addresses, or ""."""
    if max(nodes, default=0) >= NODES_MAX:
        return f"there are more than {NODES_MAX} nodes"
    not_ipv4 = [address for address in nodes.values() if not _is_ipv4(address)]
    return f"node address '{not_ipv4[0]}' is not an IPv4 address" if not_ipv4 else ""


def why_not_on_link(nodes: Iterable[str]) -> str:
    """Why the nodes at these addresses cannot be gateways of this host, as forwarders are, or ""."""
    for address in nodes:
        with suppress(ServiceError):  # A node without any route is not in service.
            if "gateway" in _query_ip("route", "get", address)[0]:
                return f"node address '{address}' is behind a router"
    return ""


def ensure_routes(routing: LockRouting) -> bool:
    """Set up the kernel's routing, and leave connections alone. Raises ServiceError.

    Returns True if a routing rule or a route was missing. Network managers remove those of other programs.
    """
    if routing.lock_node is not None:
        _prepare_kernel()
    return routing.lock_node == routing.pnn and _route_replies(routing)


def replace_rules(routing: LockRouting) -> None:
    """Replace the nftables table. Tracked connections are not affected. Raises ServiceError."""
    nftables.load(commands.run, rules(routing))


def is_applied() -> bool:
    """Whether the nftables table exists. A firewall that reloads its own rules may have deleted it."""
    return nftables.has_table(commands.run, f"{FAMILY} {TABLE}")


def flush_conntrack(ports: Sequence[int]) -> None:
    """Delete the conntrack entries for these ports. Raises ServiceError.

    Otherwise the kernel would keep sending their packets where the old rules sent them. A client that repeats
    its call from the same port would ask a dead node forever.

    The kernel tracks a flushed connection again from its next packet. If that is an answer, the server
    counts as the connection's origin. So both directions are deleted.
    """
    for protocol, port, end in product(_PROTOCOLS, ports, ("dst", "src")):
        argv = ["conntrack", "-D", "-p", protocol, f"--orig-port-{end}", str(port)]
        result = commands.run(argv, timeout_s=_TIMEOUT_S, check=False)
        # conntrack also fails if there was nothing to delete.
        if result.status != 0 and "0 flow entries" not in result.errors:
            raise ServiceError(f"cannot delete connections with '{' '.join(argv)}': {result.last_line}")


def rules(routing: LockRouting) -> list[Command]:
    """The whole table as nftables commands in JSON."""
    own = routing.nodes.get(routing.pnn)
    table: list[Command] = [
        {"add": {"table": _table()}},
        {"delete": {"table": _table()}},
        {"add": {"table": _table()}},
        _chain("early", type="filter", hook="prerouting", prio=-150),
    ]
    if own is None:
        # If this node was the lock node before it lost power, other nodes may still forward to it.
        from_outside = _match({"meta": {"key": "iifname"}}, "lo", op="!=")
        return [*table, _rule("early", from_outside, *_match_ports(routing.ports), {"drop": None})]
    table += _forward_filter_rules(routing)
    if routing.lock_node == routing.pnn:
        return table + _lock_node_rules(routing, own)
    # A node that forwards to this one does not know yet that another node is the lock node.
    table.append(_drop("early", own, routing.ports))
    for address in routing.public:
        # Only IPv4 can be forwarded, because the nodes' own addresses are IPv4. Other lock traffic is
        # dropped: if each node served it, two clients could get the same lock.
        if routing.lock_node is None or not _is_ipv4(address):
            table.append(_drop("early", address, routing.ports))
    if routing.lock_node is not None:
        table += _forwarder_rules(routing, routing.nodes[routing.lock_node])
    return table


# -- private -----------------------------------------------------------------------------------


def _forward_filter_rules(routing: LockRouting) -> list[Command]:
    """Forward lock traffic to the nodes, and no other new connections: `ip_forward` would let them pass."""
    to_node = _match(_field("ip", "daddr"), {"set": sorted(routing.nodes.values())})
    return [
        _chain("forward", type="filter", hook="forward", prio=0),
        _rule("forward", _match(_CONNECTION_STATUS, "dnat", op="in"), {"accept": None}),
        _rule("forward", _match(_CONNECTION_STATE, "new", op="in"), to_node, {"drop": None}),
    ]


def _lock_node_rules(routing: LockRouting, own: str) -> list[Command]:
    """Rules of the lock node: it remembers the forwarder of each connection and of each client.

    So its own calls to a client (GRANTED: a lock that the client waited for is free) take the same route.
    """
    table = [_chain("answers", type="route", hook="output", prio=-150)]
    forwarders = [pnn for pnn in routing.nodes if pnn != routing.pnn]
    for pnn in forwarders:
        clients = f"clients_{pnn}"
        table += [
            _client_set(clients),
            _rule(
                "early",
                *_match_destination(own, routing.ports),
                _match(_field("ip", "dscp"), _dscp(pnn)),
                _mangle(_CONNECTION_MARK, _mark(pnn)),
                _add_source_to_set(clients),
            ),
            _rule(
                "answers",
                _match(_field("ip", "saddr"), own),
                _match(_field("ip", "daddr"), f"@{clients}"),
                _match(_CONNECTION_STATE, "new", op="in"),
                _mangle(_CONNECTION_MARK, _mark(pnn)),
            ),
        ]
    for pnn in forwarders:
        mark_packet = _mangle({"meta": {"key": "mark"}}, _mark(pnn))
        table.append(_rule("answers", _match(_CONNECTION_MARK, _mark(pnn)), mark_packet))
    return table


def _forwarder_rules(routing: LockRouting, lock_address: str) -> list[Command]:
    """Rules of a forwarder.

    Calls from the lock node to a client leave from the address that the client contacted.
    """
    table = [
        _chain("send_on", type="nat", hook="prerouting", prio=-100),
        _chain("send_back", type="nat", hook="postrouting", prio=100),
    ]
    for number, address in enumerate(routing.public):
        if not _is_ipv4(address):
            continue
        clients = f"clients_{number}"
        matches = _match_destination(address, routing.ports)
        table += [
            _client_set(clients),
            _rule(
                "early",
                *matches,
                _mangle(_field("ip", "dscp"), _dscp(routing.pnn)),
                _add_source_to_set(clients),
            ),
            _rule("send_on", *matches, {"dnat": {"family": "ip", "addr": lock_address}}),
            _rule(
                "send_back",
                _match(_field("ip", "saddr"), lock_address),
                _match(_field("ip", "daddr"), f"@{clients}"),
                {"snat": {"family": "ip", "addr": address}},
            ),
        ]
    return table


def _prepare_kernel() -> None:
    """Have the kernel forward packets, send no redirects, and accept what other nodes forward."""
    _write_sysctl(_SYSCTL / "ip_forward", "1")
    for interface in (_SYSCTL / "conf").iterdir():
        _write_sysctl(interface / "send_redirects", "0")
        # 1 accepts a packet only on the interface through which an answer would leave, 2 on any interface.
        filter_ = interface / "rp_filter"
        if filter_.read_text(encoding="ascii").strip() == "1":
            _write_sysctl(filter_, "2")


def _write_sysctl(path: Path, value: str) -> None:
    try:
        if path.read_text(encoding="ascii").strip() != value:
            path.write_text(value, encoding="ascii")
    except FileNotFoundError:
        pass  # The interface was removed.
    except OSError as error:
        raise ServiceError(f"cannot set '{path}' to {value}: {error.strerror}") from None


def _route_replies(routing: LockRouting) -> bool:
    """Route packets with a forwarder's mark through that forwarder: they answer what it has forwarded.

    Returns True if something had to be added.
    """
    marks = {(rule.get("fwmark"), rule.get("table")) for rule in _query_ip("rule", "show")}
    defaults = _query_ip("route", "show", "default", "table", "all")
    gateways = {(each.get("gateway"), each.get("table")) for each in defaults}
    lines = []
    for pnn, address in routing.nodes.items():
        if pnn == routing.pnn:
            continue
        mark, table = hex(_mark(pnn)), str(TABLE_BASE + pnn)
        if (mark, table) not in marks:
            lines.append(f"rule add pref {RULE_PREFERENCE} fwmark {mark} lookup {table}")
        if (address, table) not in gateways:
            lines.append(f"route replace default via {address} table {table}")
    if lines:
        commands.run(["ip", "-batch", "-"], timeout_s=_TIMEOUT_S, input="\n".join(lines) + "\n")
    return bool(lines)


def _query_ip(*args: str) -> list[dict[str, Any]]:
    output = commands.run(["ip", "-4", "-json", "-Numeric", *args], timeout_s=_TIMEOUT_S).output
    return list(json.loads(output or "[]"))


def _dscp(pnn: int) -> int:
    return pnn + 1


def _mark(pnn: int) -> int:
    return MARK_BASE | _dscp(pnn)


def _is_ipv4(address: str) -> bool:
    return ip_address(address).version == 4


def _table() -> dict[str, str]:
    return {"family": FAMILY, "name": TABLE}


def _chain(name: str, **base: Any) -> Command:
    return {"add": {"chain": {"family": FAMILY, "table": TABLE, "name": name, "policy": "accept", **base}}}


def _rule(chain: str, *expressions: Command) -> Command:
    return {"add": {"rule": {"family": FAMILY, "table": TABLE, "chain": chain, "expr": list(expressions)}}}


def _match(left: Any, right: Any, op: str = "==") -> Command:
    return {"match": {"op": op, "left": left, "right": right}}


def _field(protocol: str, name: str) -> Command:
    return {"payload": {"protocol": protocol, "field": name}}


def _mangle(key: Command, value: Any) -> Command:
    return {"mangle": {"key": key, "value": value}}


def _drop(chain: str, address: str, ports: Sequence[int]) -> Command:
    return _rule(chain, *_match_destination(address, ports), {"drop": None})


def _client_set(name: str) -> Command:
    """A set of client addresses that rules fill. An address stays for a day after its last packet."""
    kind = {"type": "ipv4_addr", "flags": ["timeout"], "timeout": _DAY_S, "size": _CLIENTS_MAX}
    return {"add": {"set": {"family": FAMILY, "table": TABLE, "name": name, **kind}}}


def _add_source_to_set(clients: str) -> Command:
    return {"set": {"op": "update", "elem": _field("ip", "saddr"), "set": f"@{clients}"}}


def _match_destination(address: str, ports: Sequence[int]) -> tuple[Command, Command, Command]:
    """Matches packets to an address at one of the ports."""
    return (_match(_field("ip" if _is_ipv4(address) else "ip6", "daddr"), address), *_match_ports(ports))


def _match_ports(ports: Sequence[int]) -> tuple[Command, Command]:
    return (
        _match({"meta": {"key": "l4proto"}}, {"set": list(_PROTOCOLS)}),
        _match(_field("th", "dport"), {"set": list(ports)}),
    )
