# SPDX-License-Identifier: GPL-3.0-or-later
"""The packet filter of a forwarder and of a backend.

A forwarder sends its clients' packets on at the hook `ingress`, which comes before routing, conntrack and
rp_filter. So no setting of the host changes. If such a packet reached its own TCP, the client would be reset.
So it is dropped if the lease has ended, and by XFRM while a firewall has flushed the tables.

A backend has the address on its loopback interface. It never names that address in ARP. IPv6 needs no such
rule, because neighbour discovery knows only the addresses of its own interface.

Source: nft(8); docs/decisions/039, 042.
"""

from __future__ import annotations

import re
import socket
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip import xfrm
from ctdbpy.host.ip.announcements import format_address, pack_address
from ctdbpy.host.ip.nftables import Nftables, TimedSet, delete_table
from ctdbpy.host.ip.table_watch import Stamp, exists, has_elements
from ctdbpy.wire.forwarding import SMB_PORT

#: Without a lease, forwarding outlasts this process by this time. So do the XFRM policies.
_LIFETIME_S: Final = 15
_RENEW_FRACTION: Final = 1 / 3
#: Two clocks are read one after the other, so a smaller change does not mean that the lease was shortened.
_CLOCK_TOLERANCE_S: Final = 0.01
#: An expired lease, or rules that could not be loaded, are checked again after this time.
_RETRY_S: Final = 0.5
#: A change fails if a firewall flushes all rules meanwhile. One that restarts does so several times.
_ATTEMPTS: Final = 5
#: An address stays in a set `strays` for this long after a packet.
STRAY_TIMEOUT_MS: Final = 1200
_FAMILIES: Final = ("netdev", "inet", "arp")
#: The elements of the set `alive`: the Ethernet types of IPv4 and IPv6.
_ALIVE: Final = (b"\x08\x00", b"\x86\xdd")
_MARK: Final = f"meta mark set meta mark | {xfrm.FORWARDING_BIT:#x} accept"
_ELEMENTS: Final = re.compile(r"elements = \{([^}]*)\}")

#: Only the chains `forward`, `in` and `out` change later. A new hook would have to wait for an RCU period.
_FRAMES: Final = {
    "netdev": "set alive { type ether_type; flags timeout; }\nchain forward { }",
    "inet": f"""
        set strays4 {{ type ipv4_addr; flags dynamic, timeout; timeout {STRAY_TIMEOUT_MS}ms; }}
        set strays6 {{ type ipv6_addr; flags dynamic, timeout; timeout {STRAY_TIMEOUT_MS}ms; }}
        chain in {{ type filter hook input priority -390; policy accept; }}
        chain out {{ type filter hook output priority -390; policy accept; }}""",
    "arp": "chain out { type filter hook output priority -10; policy accept; }",
}
_CHAINS: Final = (("netdev", "forward"), ("inet", "in"), ("inet", "out"), ("arp", "out"))


@dataclass(frozen=True, slots=True)
class Route:
    """SMB packets of these clients to `address` arrive on these interfaces. The first one leads to `via`."""

    address: bytes
    via: bytes
    interfaces: tuple[str, ...]
    clients: frozenset[bytes]


@dataclass(frozen=True, slots=True)
class Admission:
    """Who reaches a backend at an address.

    Attributes:
        via: The backend's fixed address in that network.
        leaving: These clients get no new connection. If they are no longer in `clients`, other nodes may
            still forward their packets, which therefore do not count as strays.
    """

    via: bytes
    clients: frozenset[bytes]
    leaving: frozenset[bytes] = frozenset()


class ForwardingRules:
    """Call `renew` after each `replace`, when the lease may have changed, and at `deadline_s`.

    owner: see `DeadManSwitch`.
    """

    def __init__(self, log: Callable[[str], None], owner: str) -> None:
        self._log = log
        self._name = f"ctdbpy_forwarding_{owner}"
        self._policies = xfrm.BlockPolicies(xfrm.FORWARDING_BIT, _LIFETIME_S, log)
        self._nft: Nftables | None = None
        self._routes: tuple[Route, ...] = ()
        self._admissions: dict[bytes, Admission] = {}
        #: Of the loaded tables. Empty if they have to be loaded.
        self._stamps: list[Stamp] = []
        #: The hooked interfaces, each with its number.
        self._hooked: dict[str, int] = {}
        self._expires_s = 0.0
        self._renew_s = 0.0
        self._last_error = ""

    @property
    def deadline_s(self) -> float | None:
        """When to call `renew`, by the monotonic clock; None without rules."""
        if not self._is_needed:
            return None
        return min(self._renew_s, self._policies.deadline_s or self._renew_s)

    @property
    def _is_needed(self) -> bool:
        return bool(self._routes or self._admissions)

    def replace(self, routes: Iterable[Route], admissions: Mapping[bytes, Admission]) -> None:
        """Load these rules in one transaction. With none, remove the tables. Raises HostError."""
        self._routes, self._admissions = tuple(routes), dict(admissions)
        flows = {xfrm.Flow(xfrm.IN, each.address, socket.IPPROTO_TCP, SMB_PORT) for each in self._routes}
        flows |= {xfrm.Flow(xfrm.IN, address) for address in admissions}
        # A policy blocks all that no rule marks, so it comes last and goes first.
        self._policies.replace(self._policies.flows & flows)
        try:
            self._apply_with_retries()
        except HostError:
            self._policies.replace(())
            raise
        self._policies.replace(flows)

    def check(self) -> None:
        """Call this when nftables or interfaces have changed. Repairs the tables, or removes a saved copy."""
        if not all(each.is_intact() for each in self._stamps) or self._hooked != self._find_interfaces():
            self._stamps = []
        if not self._stamps:
            self._restore()

    def renew(self, remaining_s: float | None) -> None:
        """Forward for this long, which may be 0. None: there is no lease."""
        if not self._is_needed:
            return
        now_s = time.monotonic()
        timeout_s = _LIFETIME_S if remaining_s is None else max(min(remaining_s, _LIFETIME_S), 0.0)
        is_shorter = now_s + timeout_s < self._expires_s
        has_returned = timeout_s > 0 and self._expires_s <= now_s and bool(self._stamps)
        self._policies.renew()
        if now_s < self._renew_s and not is_shorter and not has_returned:
            return
        if not self._stamps:
            self._restore()
        self._renew_s, self._expires_s = now_s + _RETRY_S, 0.0
        if self._nft is None or not self._stamps:
            return
        alive = TimedSet("netdev", self._name, "alive", _ALIVE)
        try:
            # The kernel takes a timeout of 0 for none.
            self._nft.refill((alive,), max(1, int(timeout_s * 1000)))
        except HostError:
            self._stamps = []  # The firewall's event follows.
            return
        if timeout_s > 0:
            self._renew_s = now_s + timeout_s * _RENEW_FRACTION
            self._expires_s = now_s + timeout_s - _CLOCK_TOLERANCE_S

    def find_strays(self) -> set[bytes]:
        """The kept addresses that other clients' packets have just reached. Raises HostError."""
        found: set[bytes] = set()
        table = f"inet {self._name}"
        for name in ("strays4", "strays6"):
            if self._nft is not None and has_elements(table, name):
                for elements in _ELEMENTS.findall(self._nft.run(f"list set {table} {name}")):
                    found.update(pack_address(each.split()[0]) for each in elements.split(","))
        return found

    def _restore(self) -> None:
        try:
            self.replace(self._routes, self._admissions)
        except HostError as error:
            if str(error) != self._last_error:
                self._log(f"{error}; SMB clients that stay on their node in a move may be reset")
            self._last_error = str(error)

    def _apply_with_retries(self) -> None:
        for attempts_left in reversed(range(_ATTEMPTS)):
            try:
                self._apply()
            except HostError:
                self._stamps = []
                if not attempts_left:
                    raise
            else:
                self._last_error = ""
                return

    def _apply(self) -> None:
        if not self._is_needed:
            self._remove_tables()
            return
        self._nft = self._nft or Nftables()
        interfaces = self._find_interfaces()
        commands, stamps = "", self._stamps
        if not stamps or interfaces != self._hooked:
            stamps = [Stamp(f"{family} {self._name}") for family in _FAMILIES]
            commands = self._frames(interfaces) + "".join(each.commands for each in stamps)
            # Until `renew` has filled the set, forwarded packets would be dropped.
            self._renew_s = self._expires_s = 0.0
        commands += "".join(f"flush chain {family} {self._name} {chain}\n" for family, chain in _CHAINS)
        for family, chain, rule in self._rules(interfaces):
            commands += f"add rule {family} {self._name} {chain} {rule}\n"
        self._nft.run(commands)
        self._stamps, self._hooked = stamps, interfaces

    def _remove_tables(self) -> None:
        nft, self._nft, self._stamps, self._hooked = self._nft, None, [], {}
        tables = [table for family in _FAMILIES if exists(table := f"{family} {self._name}")]
        if nft is None and tables:
            # A killed helper has left them, and perhaps the policies that need their mark.
            self._policies.adopt()
            self._policies.replace(())
        if nft is not None or tables:
            with closing(nft or Nftables()) as opened:
                opened.run("".join(map(delete_table, tables)))

    def _find_interfaces(self) -> dict[str, int]:
        """A restart of the network deletes VLANs and bonds, and the hooks with them."""
        wanted = {name for each in self._routes for name in each.interfaces}
        return {name: index for index, name in socket.if_nameindex() if name in wanted} if wanted else {}

    def _frames(self, interfaces: Mapping[str, int]) -> str:
        hooks = "".join(
            f'\nchain from_{index} {{ type filter hook ingress device "{name}" priority 0; policy accept;'
            " meta pkttype host meta protocol @alive jump forward; }"
            for name, index in interfaces.items()
        )
        bodies = _FRAMES | {"netdev": _FRAMES["netdev"] + hooks}
        return "".join(
            f"{delete_table(f'{family} {self._name}')}table {family} {self._name} {{\n{body}\n}}\n"
            for family, body in bodies.items()
        )

    def _rules(self, interfaces: Collection[str]) -> Iterator[tuple[str, str, str]]:
        for route in self._routes:
            yield from _forwarder_rules(route, is_hooked=route.interfaces[0] in interfaces)
        for address, admission in self._admissions.items():
            yield from _backend_rules(address, admission)
        for address in sorted({each.address for each in self._routes}):
            yield "inet", "in", f"{_family(address)} daddr {format_address(address)} {_MARK}"


def _forwarder_rules(route: Route, *, is_hooked: bool) -> Iterator[tuple[str, str, str]]:
    family = _family(route.address)
    to_address = f"{family} daddr {format_address(route.address)}"
    of_clients = f"{to_address} {family} saddr {_set_of(route.clients)} tcp dport {SMB_PORT}"
    yield "inet", "in", f"iif != lo {of_clients} drop"
    if not is_hooked:
        return
    forward = f'fwd {family} to {format_address(route.via)} device "{route.interfaces[0]}"'
    yield "netdev", "forward", f"{of_clients} {forward}"
    # "Packet too big" quotes the backend's packet: its destination is the client, and its port follows.
    quoted = ", ".join(f"0x{each.hex()}" for each in sorted(route.clients))
    if family == "ip":
        too_big = f"icmp type destination-unreachable @th,192,32 {{ {quoted} }} @th,224,16 {SMB_PORT}"
    else:
        too_big = f"icmpv6 type packet-too-big @th,256,128 {{ {quoted} }} @th,384,16 {SMB_PORT}"
    yield "netdev", "forward", f"{to_address} {too_big} {forward}"


def _backend_rules(address: bytes, admission: Admission) -> Iterator[tuple[str, str, str]]:
    family, name = _family(address), format_address(address)
    to_address = f"{family} daddr {name}"
    leaving = f"{to_address} {family} saddr {_set_of(admission.leaving)}"
    if admission.leaving:
        yield "inet", "in", f"{leaving} tcp flags & (syn | ack) == syn drop"
    if admission.clients:
        clients = f"{family} saddr {_set_of(admission.clients)}"
        yield "inet", "in", f"{to_address} {clients} tcp dport {SMB_PORT} {_MARK}"
    too_big = "icmp type destination-unreachable" if family == "ip" else "icmpv6 type packet-too-big"
    yield "inet", "in", f"{to_address} {too_big} {_MARK}"
    yield "inet", "in", f"{to_address} iif lo {_MARK}"
    if admission.leaving:
        yield "inet", "in", f"{leaving} drop"
    strays = "strays4" if family == "ip" else "strays6"
    yield "inet", "in", f"{to_address} tcp flags & rst == 0 update @{strays} {{ {family} daddr }}"
    yield "inet", "in", f"{to_address} drop"
    # The next node wakes the other clients. After a RST from here they would connect to a missing address.
    yield (
        "inet",
        "out",
        f"{family} saddr {name} oif != lo tcp sport != {SMB_PORT} tcp flags & rst == rst drop",
    )
    if family == "ip":
        yield "arp", "out", f"arp saddr ip {name} arp operation reply drop"
        # The kernel asks for a client's MAC in the name of a packet's source, which would draw clients back.
        yield "arp", "out", f"arp saddr ip {name} arp saddr ip set {format_address(admission.via)}"


def _family(address: bytes) -> str:
    return "ip" if len(address) == 4 else "ip6"


def _set_of(addresses: Iterable[bytes]) -> str:
    return f"{{ {', '.join(map(format_address, sorted(addresses)))} }}"
