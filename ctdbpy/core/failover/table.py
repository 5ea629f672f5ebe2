# SPDX-License-Identifier: GPL-3.0-or-later
"""The public addresses that this node knows: which node has each, and which interfaces could carry it.

This module only holds the data; `failover.addresses` changes them. Replies list the newest entry first, as
upstream's do.

Source: docs/reference 3.4, 5.6 (77, 78, 90, 123, 124, 125), 7.14.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.inputs import InterfacesChanged, PublicAddressEntry
from ctdbpy.core.state import NOBODY
from ctdbpy.wire.forwarding import SMB_PORT
from ctdbpy.wire.names import why_not_interface
from ctdbpy.wire.structures import (
    Connection,
    Iface,
    IfaceList,
    PublicIp,
    PublicIpInfo,
    PublicIpList,
    SockAddr,
)

#: Maximum number of public addresses on a node. It keeps a faulty program that adds addresses from filling
#: the memory.
ADDRESSES_MAX: Final = 10_000
#: An address leaves a working interface only for one that carries at least this many fewer addresses.
_GAIN_MIN: Final = 2


@dataclass(slots=True)
class InterfaceState:
    """An interface that some public address may use.

    Attributes:
        has_link: The host reports a link.
        is_marked_up: False if an event script or an administrator has marked it down (SET_IFACE_LINK_STATE).
    """

    name: str
    has_link: bool = True
    is_marked_up: bool = True
    #: It was marked down although it had a link. That is a request to release its addresses, not a fault.
    is_withdrawn: bool = False
    #: Number of public addresses that this node has on it.
    references: int = 0

    @property
    def is_up(self) -> bool:
        return self.has_link and self.is_marked_up


@dataclass(slots=True)
class Kept:
    """The SMB clients that this node serves at an address which has left it (`failover.forwarding`).

    Attributes:
        interface: The interface that has carried the address.
        via: This node's fixed address there.
        request_serial: That of the release.
        probed: The nodes through which a probe has passed, or is on its way.
        doubted: The nodes through which a probe has failed.
        confirmed_by: The last node that had the address and forwarded the clients, at `confirmed_s`.
        unconfirmed_s: For how long this node has asked in vain since then.
    """

    interface: str
    via: str
    request_serial: int
    probed: set[int]
    doubted: set[int] = field(default_factory=set)
    clients: tuple[SockAddr, ...] = ()
    hosts: frozenset[str] = frozenset()
    confirmed_by: int | None = None
    confirmed_s: float = 0.0
    unconfirmed_s: float = 0.0
    #: The current series of packets from other clients.
    first_stray_s: float = 0.0
    last_stray_s: float | None = None

    def set_clients(self, hosts: Iterable[str]) -> None:
        self.hosts = frozenset(hosts)
        self.clients = tuple(map(SockAddr, sorted(self.hosts)))


@dataclass(slots=True)
class AddressEntry:
    """A public address. `pnn` is the node that has it, as far as this node knows.

    `interface` is the interface that carries it on this node, or "".
    """

    address: str
    prefix: int
    interfaces: tuple[str, ...]
    pnn: int = NOBODY
    interface: str = ""
    #: Deleted from the configuration while this node had it: the entry is removed when the address is
    #: released.
    is_deleted: bool = False
    #: This node is releasing it. Connections that end meanwhile stay listed, so that the next node sends
    #: tickles to their clients.
    is_releasing: bool = False
    #: It has been assigned to the interface.
    is_assigned: bool = False
    #: Counts the requests to take or release it. A procedure that finds another number after an `await`
    #: stops, because a newer request has superseded it.
    request_serial: int = 0
    #: Why this host could not assign it to an interface. While that is set, this host retries only if no
    #: other node has the address, and not before `backoff_until_s`.
    error: str = ""
    #: How many times in a row this host has given it up for such an error.
    failures: int = 0
    backoff_until_s: float = 0.0
    #: The event `takeip` for this address has not run yet, or has failed.
    needs_takeip: bool = False
    connections: dict[Connection, None] = field(default_factory=dict)
    #: Connections to the previous node that are reported while this node takes the address.
    orphans: list[Connection] = field(default_factory=list)
    kept: Kept | None = None
    #: The clients that other nodes keep.
    forwarded: frozenset[str] = frozenset()
    #: Why its last planned release could not keep the SMB clients, or "".
    why_cut: str = ""

    @property
    def is_local(self) -> bool:
        """True if this node serves the address or is taking it."""
        return bool(self.interface)

    def is_kept(self, connection: Connection) -> bool:
        """True for a connection that outlasts a move, on this node or on another."""
        client = connection.src.host
        is_here = self.kept is not None and client in self.kept.hosts
        return connection.dst.port == SMB_PORT and (is_here or client in self.forwarded)

    def own_connections(self) -> tuple[Connection, ...]:
        """The listed connections without the forwarded ones. Repeated tickles could end in their reset."""
        return tuple(each for each in self.connections if not self.is_kept(each))


class AddressTable:
    """All public addresses of one node, by their canonical text, and their interfaces, by name."""

    def __init__(self, pnn: int, *, moves_addresses: bool = True) -> None:
        self._pnn = pnn
        self._moves_addresses = moves_addresses
        #: Addresses of the host itself. As public ones they would be removed from it.
        self._static_addresses: set[str] = set()
        self.entries: dict[str, AddressEntry] = {}
        self.interfaces: dict[str, InterfaceState] = {}
        #: The addresses that this node serves or is taking.
        self.local: dict[str, AddressEntry] = {}
        #: The addresses at which this node keeps SMB clients.
        self.kept: dict[str, AddressEntry] = {}
        #: Traffic to the local addresses is blocked: another node may serve them by now.
        self.is_silent = False
        #: Addresses of this node whose lists of connections have changed since they were sent to other nodes.
        self.unsent_connections: set[str] = set()
        #: Counter: increased when the set of addresses that this node could serve may have changed.
        self.changes = 0
        #: Interfaces of the host, and whether each has a link; None until the host has reported them.
        self._links: dict[str, bool] | None = None

    # -- adding and removing --------------------------------------------------------------------

    def find(self, host: str) -> AddressEntry | None:
        """The entry for this address, or None."""
        return self.entries.get(host)

    def add(self, configured: PublicAddressEntry) -> str:
        """Add an address. Returns why it cannot be added, or ""."""
        host = SockAddr.of(configured.address).host
        if not host:
            return "an address is missing"
        if host in self.entries:
            return f"{host} is already a public address of this node"
        if len(self.entries) >= ADDRESSES_MAX:
            return f"this node has {ADDRESSES_MAX} public addresses, and cannot have more"
        if problem := self._check(configured, 128 if ":" in host else 32):
            return problem
        self.entries[host] = AddressEntry(host, configured.prefix, configured.interfaces)
        self.changes += 1
        self._add_interfaces(configured.interfaces)
        return ""

    def change(self, entry: AddressEntry, configured: PublicAddressEntry) -> None:
        """Set other interfaces, or another prefix, for an address. They apply at the next takeover."""
        entry.prefix = configured.prefix
        entry.interfaces = configured.interfaces
        self.changes += 1
        self._add_interfaces(configured.interfaces)
        self._prune_interfaces()

    def remove(self, entry: AddressEntry) -> None:
        """Remove an address, and the interfaces that no other address uses."""
        self.clear_local(entry)
        del self.entries[entry.address]
        self._prune_interfaces()

    def _check(self, configured: PublicAddressEntry, prefix_max: int) -> str:
        if not 0 <= configured.prefix <= prefix_max:
            return f"{configured.prefix} is not a valid prefix length for {configured.address}"
        if not configured.interfaces:
            return f"{configured.address} has no interface"
        for name in configured.interfaces:
            if problem := why_not_interface(name):
                return problem
        return self.check_against_host(configured)

    def check_against_host(self, configured: PublicAddressEntry) -> str:
        """Check a new or changed address against the host. Returns an error, or ""."""
        host = SockAddr.of(configured.address).host
        if host in self._static_addresses:
            return (
                f"{host} is an address of this host itself; to make it public, remove it from the host first"
            )
        known = self.entries.get(host)
        if self._links is None or (known is not None and known.interfaces == configured.interfaces):
            return ""
        missing = [name for name in configured.interfaces if name not in self._links]
        return f"this host has no interface '{missing[0]}' for {configured.address}" if missing else ""

    def _add_interfaces(self, names: Iterable[str]) -> None:
        for name in names:
            if name not in self.interfaces:
                links = self._links
                has_link = True if links is None else links.get(name, False)
                self.interfaces[name] = InterfaceState(name, has_link)

    def _prune_interfaces(self) -> None:
        used = {name for entry in self.entries.values() for name in (*entry.interfaces, entry.interface)}
        for name in self.interfaces.keys() - used:
            del self.interfaces[name]

    # -- where an address is ------------------------------------------------------------------------

    def set_local(self, entry: AddressEntry, interface: str) -> None:
        """Record that this node has the address, on this interface."""
        self.clear_local(entry)
        entry.interface = interface
        entry.pnn = self._pnn
        entry.is_releasing = False
        self.interfaces[interface].references += 1
        self.local[entry.address] = entry
        self.changes += 1

    def clear_local(self, entry: AddressEntry) -> None:
        """Record that this node no longer has the address."""
        if entry.interface:
            self.interfaces[entry.interface].references -= 1
        entry.interface = ""
        entry.is_releasing = False
        if entry.pnn == self._pnn:
            entry.pnn = NOBODY
        self.local.pop(entry.address, None)
        self.unsent_connections.discard(entry.address)
        self.changes += 1

    def set_kept(self, entry: AddressEntry, kept: Kept | None) -> None:
        """Record that this node keeps clients at the address, or no longer does."""
        entry.kept = kept
        if kept is None:
            self.kept.pop(entry.address, None)
        else:
            self.kept[entry.address] = entry
        self.changes += 1

    @property
    def is_in_use(self) -> bool:
        """True if clients reach this node at a public address. It needs a lease for that."""
        return bool(self.local or self.kept)

    def is_up(self, interface: str) -> bool:
        """False also for an interface that no address may use any more."""
        return interface in self.interfaces and self.interfaces[interface].is_up

    def set_holder(self, entry: AddressEntry, pnn: int) -> None:
        """Record that another node has the address, or no node (`NOBODY`)."""
        entry.pnn = pnn
        self.changes += 1

    def mark(self, interface: InterfaceState, is_up: bool, *, is_fault: bool) -> bool:
        """Mark an interface up or down. Returns True if that is a change.

        is_fault: a health check reports this, and not an administrator.
        """
        changed = interface.is_marked_up is not is_up
        interface.is_marked_up = is_up
        if changed:
            interface.is_withdrawn = not is_up and interface.has_link and not is_fault
        self.changes += 1
        return changed

    def best_interface(self, entry: AddressEntry) -> str:
        """The interface that should carry an address: up, and with the fewest addresses. "" if none is up."""
        up = [name for name in entry.interfaces if self.interfaces[name].is_up]
        return min(up, key=lambda name: self.interfaces[name].references, default="")

    def better_interface(self, entry: AddressEntry) -> str:
        """The interface to which an address of this node should move, "" if it should stay."""
        best = self.best_interface(entry)
        if not entry.interface or best in ("", entry.interface):
            return ""
        current = self.interfaces[entry.interface]
        if entry.interface not in entry.interfaces or not current.is_up:
            return best
        return best if current.references - self.interfaces[best].references >= _GAIN_MIN else ""

    def can_host(self, entry: AddressEntry) -> bool:
        """True if an interface for the address is up, and the address was not deleted."""
        return not entry.is_deleted and any(self.interfaces[name].is_up for name in entry.interfaces)

    def may_keep(self, entry: AddressEntry) -> bool:
        """False if an administrator has taken this node's address, or its interface, out of service."""
        if self.can_host(entry):
            return True
        is_configured = not entry.is_deleted and entry.interface in entry.interfaces
        return is_configured and not self.interfaces[entry.interface].is_withdrawn

    # -- interfaces -----------------------------------------------------------------------------------

    def update_from_host(self, snapshot: InterfacesChanged) -> list[str]:
        """Record the state of the host's interfaces. Returns a text for each change."""
        self._links = {link.name: link.is_up for link in snapshot.links}
        if self._moves_addresses:
            self._static_addresses = {
                SockAddr.of(each.address).host for each in snapshot.addresses
            } - self.entries.keys()
        changes = []
        for interface in self.interfaces.values():
            has_link = self._links.get(interface.name, False)
            if interface.has_link is not has_link:
                interface.has_link = has_link
                self.changes += 1
                status = (
                    "has a link"
                    if has_link
                    else "has no link"
                    if interface.name in self._links
                    else "is gone"
                )
                changes.append(f"interface {interface.name} {status}")
        return changes

    def interface_faults(self) -> dict[str, Condition]:
        """What is wrong with interfaces of public addresses, by interface name."""
        faults = {}
        for name, interface in self.interfaces.items():
            if self._links is not None and name not in self._links:
                faults[name] = codes.INTERFACE_MISSING(interface=name, nodes="")
            elif not interface.has_link:
                faults[name] = codes.INTERFACE_DOWN(interface=name, nodes="")
            elif not interface.is_marked_up:
                faults[name] = codes.INTERFACE_MARKED_DOWN(interface=name, nodes="")
        if self.local and not any(self.interfaces[each.interface].has_link for each in self.local.values()):
            faults["of each address"] = codes.PUBLIC_LINKS_DOWN()
        return faults

    # -- replies to controls -----------------------------------------------------------------------------

    def public_ips(self, only: Iterable[AddressEntry] | None = None) -> PublicIpList:
        """The reply to GET_PUBLIC_IPS: all entries, or `only` these."""
        entries = self.entries.values() if only is None else only
        return PublicIpList(
            tuple(PublicIp(entry.pnn, SockAddr(entry.address)) for entry in reversed(list(entries)))
        )

    def info(self, entry: AddressEntry) -> PublicIpInfo:
        """The reply to GET_PUBLIC_IP_INFO."""
        names = entry.interfaces
        active = names.index(entry.interface) if entry.interface in names else NOBODY
        ifaces = tuple(_iface(self.interfaces[name]) for name in names)
        return PublicIpInfo(PublicIp(entry.pnn, SockAddr(entry.address)), active, ifaces)

    def ifaces(self) -> IfaceList:
        """The reply to GET_IFACES."""
        return IfaceList(tuple(_iface(each) for each in reversed(list(self.interfaces.values()))))


def name_addresses(addresses: Collection[str]) -> str:
    """One of these addresses, and the number of the others."""
    return min(addresses) + (f" and {len(addresses) - 1} more" if len(addresses) > 1 else "")


def _iface(interface: InterfaceState) -> Iface:
    return Iface(interface.name, int(interface.is_up), interface.references)
