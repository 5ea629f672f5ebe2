# SPDX-License-Identifier: GPL-3.0-or-later
"""The nftables table of lock forwarding, as commands for nft(8)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from ctdbpy.host.ip import nftables, xfrm
from ctdbpy.servers.nfs.locking.forwarding.routing import (
    NODES_NETWORK,
    PROBE_CLIENTS,
    PROBE_MARK,
    QUERY_TTL,
    REFUSAL_PORT,
    LockRouting,
    dscp,
    mark,
)

TABLE: Final = "inet ctdb_nlm"
#: The chain for packets that the kernel would route, and that are no lock traffic.
TRANSIT_CHAIN: Final = "transit"
#: This set has an element if another table has dropped the last connection that this node forwarded.
DROPPED_SET: Final = "dropped"

#: For each IP version of which the host is no router: the interfaces that route all the same.
Transit = Mapping[int, Sequence[str]]

_IP: Final = {4: "ip", 6: "ip6"}
_CLIENTS_MAX: Final = 65535
#: Priorities before and after the chains of any firewall.
_FIRST, _LAST = -10000, 10000


def table(routing: LockRouting, transit: Transit) -> str:
    """Commands that replace the whole table."""
    lines = [
        f"add table {TABLE}",
        f"add chain {TABLE} {TRANSIT_CHAIN}",
        _chain("early", "filter", "prerouting", -150),
        _chain("forward", "filter", "forward", 0),
        _chain("admit", "filter", "input", _LAST),
    ]
    if routing.pnn in routing.nodes:
        for version in routing.versions:
            lines += _member(routing, version)
    else:
        # If this node was the lock node before it lost power, other nodes may still forward to it.
        lines.append(_rule("early", f'iifname != "lo" {_lock_ports(routing)} drop'))
    if routing.is_refusing:
        # XFRM policies see the port that was called, which is blocked on all nodes but the lock node.
        bits = xfrm.LOCK_ROUTING_BIT | xfrm.BLOCKED_PORTS_BIT
        refused = f"meta l4proto {{ tcp, udp }} th dport {REFUSAL_PORT}"
        lines.append(_rule("admit", f"{refused} meta mark set meta mark | {bits}"))
    elif routing.lock_node not in (None, routing.pnn):
        lines += _drop_detection(routing)
    # The hand-over's XFRM policies drop lock traffic that has not passed this table.
    lines.append(_rule("admit", f"{_lock_ports(routing)} meta mark set meta mark | {xfrm.LOCK_ROUTING_BIT}"))
    lines.append(_rule("forward", f"jump {TRANSIT_CHAIN}"))
    return nftables.delete_table(TABLE) + "\n".join([*lines, transit_chain(transit)])


def transit_chain(transit: Transit) -> str:
    """Commands that drop the packets that the host would not route without lock forwarding."""
    lines = [f"flush chain {TABLE} {TRANSIT_CHAIN}"]
    for version, interfaces in transit.items():
        others = "".join(f'iifname != "{name}" ' for name in interfaces)
        lines.append(_rule(TRANSIT_CHAIN, f"meta nfproto ipv{version} {others}drop"))
    return "\n".join(lines) + "\n"


def _member(routing: LockRouting, version: int) -> Iterator[str]:
    ip = _IP[version]
    if routing.lock_node is not None and routing.public_of(version):
        yield from _earlier_connections(routing, version)
    if routing.lock_node == routing.pnn:
        yield from _lock_node(routing, version)
        yield from _direct_calls(routing, version)
    else:
        # A node that forwards to this one does not know yet that another node is the lock node.
        closed = [routing.address(routing.pnn, version)]
        if routing.lock_node is None:
            closed += routing.public_of(version)
        elif routing.is_refusing:
            yield from _refusal(routing, version)
        else:
            yield from _forwarder(routing, version, routing.address(routing.lock_node, version))
        yield _rule("early", f"{ip} daddr {_set(closed)} {_lock_ports(routing)} drop")
    if public := routing.public_of(version):
        # NAT skips a connection that the kernel began to track while this table was missing.
        call = f"{ip} daddr {_set(public)} meta l4proto {{ tcp, udp }} th dport {routing.ports[0]}"
        yield _rule("admit", f'iifname != "lo" {call} drop')
    # Not even a router lets clients reach the nodes' own addresses, unless it has NAT rules for that.
    nodes = _set(routing.address(pnn, version) for pnn in routing.nodes)
    yield _rule("forward", f"ct state new ct status & dnat == 0 {ip} daddr {nodes} drop")


def _earlier_connections(routing: LockRouting, version: int) -> Iterator[str]:
    """Reset a connection to the lock manager that has not begun at this node, as after a move.

    Linux connects again from the same port, so the lock node may still have the socket of an earlier
    connection with these ends. That socket would ignore the client's calls until the client times out. Only a
    new handshake ends it. Source: RFC 9293 3.5.1.
    """
    ip, public, port = _IP[version], _set(routing.public_of(version)), routing.ports[0]
    midstream = f'iifname != "lo" {ip} daddr {public} tcp dport {port} tcp flags & syn == 0'
    yield _chain("send_on", "nat", "prerouting", -100)
    yield _chain("untranslated", "filter", "input", -150)
    yield _rule("send_on", f"{midstream} accept")
    yield _rule("untranslated", f"{midstream} reject with tcp reset")
    # A tracked tickle would keep NAT from the client's next connection.
    yield _chain("tickles", "filter", "output", -300)
    yield _rule("tickles", f"{ip} saddr {public} tcp sport {port} tcp sequence 0 tcp ackseq 0 notrack")


def _lock_node(routing: LockRouting, version: int) -> Iterator[str]:
    """The lock node remembers the forwarder of each connection and of each client.

    So its own calls to a client (GRANTED: a lock that the client waited for is free) take the same route.
    """
    ip, own = _IP[version], routing.address(routing.pnn, version)
    answers = f"answers{version}"
    yield _chain(answers, "route", "output", -150)
    for pnn in routing.peers:
        clients, set_mark = f"clients{version}_{pnn}", f"ct mark set {mark(pnn)}"
        forwarded = f"{ip} daddr {own} {_lock_ports(routing)} {ip} dscp {dscp(pnn)}"
        yield _client_set(clients, version)
        yield _rule("early", f"{forwarded} {set_mark} update @{clients} {{ {ip} saddr }}")
        yield _rule(answers, f"{ip} saddr {own} {ip} daddr @{clients} ct state new {set_mark}")
    for pnn in routing.peers:
        yield _rule(answers, f"meta nfproto ipv{version} ct mark {mark(pnn)} meta mark set {mark(pnn)}")
    if version == 4:
        query = f"ip saddr {_set(routing.nodes.values())} ip ttl {QUERY_TTL} tcp dport {routing.ports[0]}"
        yield _chain("queries", "filter", "input", -150)
        yield _rule("queries", f"{query} reject with tcp reset")


def _direct_calls(routing: LockRouting, version: int) -> Iterator[str]:
    """Calls to the lock node's public addresses go to its own address, as forwarded ones do.

    The address that was called is a part of a lock's owner. If it changed when the public address moves to
    the lock node or away from it, the client could no longer unlock.
    """
    ip, own, port = _IP[version], routing.address(routing.pnn, version), routing.ports[0]
    yield f"add chain {TABLE} direct{version}"
    for pnn in routing.peers:
        yield _rule(f"direct{version}", f"delete @clients{version}_{pnn} {{ {ip} saddr }}")
    yield _chain("send_on", "nat", "prerouting", -100)
    yield _chain("send_back", "nat", "postrouting", 99)
    yield _chain("untranslated", "filter", "input", -150)
    for number, address in enumerate(routing.public_of(version)):
        clients = f"direct{version}_{number}"
        call = f'iifname != "lo" {ip} daddr {address} meta l4proto {{ tcp, udp }} th dport {port}'
        yield _client_set(clients, version)
        yield _rule("early", f"{call} update @{clients} {{ {ip} saddr }} jump direct{version}")
        yield _rule("send_on", f"{call} dnat {ip} to {own}")
        answer = f"{ip} saddr {own} {ip} daddr @{clients} ct mark 0"
        yield _rule(f"answers{version}", f"{answer} meta mark set {routing.clients_mark(address)}")
        yield _rule("send_back", f"{answer} snat {ip} to {address}")
        # NAT skips a connection that the kernel has tracked from this host's side.
        yield _rule(
            "untranslated", f'iifname != "lo" {ip} daddr {address} tcp dport {port} reject with tcp reset'
        )


def _forwarder(routing: LockRouting, version: int, lock_address: str) -> Iterator[str]:
    """Calls from the lock node to a client leave from the address that the client contacted."""
    ip = _IP[version]
    set_dscp = f"{ip} dscp set {dscp(routing.pnn)}"
    yield _chain("send_on", "nat", "prerouting", -100)
    # Before the masquerading of a NAT gateway, which would match the lock node's address, too.
    yield _chain("send_back", "nat", "postrouting", 99)
    yield _chain("own", "filter", "output", 0)
    yield _rule("forward", f"ct status dnat ct reply {ip} saddr {lock_address} accept")
    yield _rule("forward", f"ct status snat ct original {ip} saddr {lock_address} accept")
    for number, address in enumerate(routing.public_of(version)):
        clients = f"clients{version}_{number}"
        call = f"{ip} daddr {address} {_lock_ports(routing)}"
        callback = f"{ip} saddr {lock_address} {ip} daddr @{clients}"
        yield _client_set(clients, version)
        yield _rule("early", f"{call} {set_dscp} update @{clients} {{ {ip} saddr }}")
        yield _rule("send_on", f"{call} dnat {ip} to {lock_address}")
        yield _rule("early", f"{callback} meta mark set {routing.clients_mark(address)}")
        yield _rule("forward", f"{callback} accept")
        yield _rule("send_back", f"{callback} snat {ip} to {address}")
    probe = f"meta mark {PROBE_MARK} {ip} daddr {lock_address}"
    yield _rule("own", f"{probe} {set_dscp}")
    yield _rule("send_back", f"{probe} snat {ip} to {PROBE_CLIENTS[version]}")
    if version == 6:
        # If clients and nodes share a link, a redirect would make the lock node bypass this node.
        # IPv6 has no `send_redirects`.
        yield _rule("own", f"ip6 daddr {NODES_NETWORK} icmpv6 type nd-redirect drop")


def _refusal(routing: LockRouting, version: int) -> Iterator[str]:
    """Calls to the lock manager go to `refusal.RefusingLockManager`, and never to this node's server."""
    ip = _IP[version]
    yield _chain("send_on", "nat", "prerouting", -100)
    for address in routing.public_of(version):
        call = f"{ip} daddr {address} meta l4proto {{ tcp, udp }} th dport {routing.ports[0]}"
        target = address if version == 4 else f"[{address}]"
        yield _rule("send_on", f"{call} dnat {ip} to {target}:{REFUSAL_PORT}")


def _drop_detection(routing: LockRouting) -> Iterator[str]:
    """Note each forwarded SYN before the firewall's chains, and forget it after them.

    No rule of ours can overrule their drop, and the probe does not pass the hook `forward`.
    """
    kind = f"type inet_service; flags dynamic, timeout; timeout 2m; size {_CLIENTS_MAX};"
    yield f"add set {TABLE} {DROPPED_SET} {{ {kind} }}"
    for chain, priority, verb in (("before_firewall", _FIRST, "update"), ("after_firewall", _LAST, "delete")):
        yield _chain(chain, "filter", "forward", priority)
        for port in ("tcp dport", "tcp sport"):
            syn = f"ct status dnat {port} {routing.ports[0]} tcp flags & syn == syn"
            yield _rule(chain, f"{syn} {verb} @{DROPPED_SET} {{ {port} }}")


def _chain(name: str, kind: str, hook: str, priority: int) -> str:
    return f"add chain {TABLE} {name} {{ type {kind} hook {hook} priority {priority}; }}"


def _rule(chain: str, text: str) -> str:
    return f"add rule {TABLE} {chain} {text}"


def _client_set(name: str, version: int) -> str:
    """A set of client addresses that rules fill. An address stays for a day after its last packet."""
    kind = f"type ipv{version}_addr; flags dynamic, timeout; timeout 1d; size {_CLIENTS_MAX};"
    return f"add set {TABLE} {name} {{ {kind} }}"


def _lock_ports(routing: LockRouting) -> str:
    return f"meta l4proto {{ tcp, udp }} th dport {_set(routing.ports)}"


def _set(elements: Iterable[object]) -> str:
    return f"{{ {', '.join(map(str, elements))} }}"
