# SPDX-License-Identifier: GPL-3.0-or-later
"""Lists, adds and removes the addresses on this host's interfaces.

Netlink events serve only as a hint that something has changed: after each one, everything is listed again.

Source: ip-sysctl of Linux' documentation; docs/reference 4.3 (10.interface), 7.14.
"""

from __future__ import annotations

import errno
import select
import socket
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip import connections, netlink
from ctdbpy.host.ip.announcements import format_address
from ctdbpy.host.ip.connections import RawSender, TcpSocket
from ctdbpy.host.ip.netlink import InterfaceAddress, Link, Netlink

#: How long to wait until the kernel has made a new IPv6 address usable.
LOCAL_ROUTE_TIMEOUT_S: Final = 0.1

#: The only setting of the host that is changed.
#: By length: addresses that no host uses. Source: RFC 7600 (the IPv4 dummy address), RFC 6666 (discard only).
_DUMMIES: Final = {4: socket.inet_aton("192.0.0.8"), 16: socket.inet_pton(socket.AF_INET6, "100::1")}
_PROMOTE_PATH: Final = "/proc/sys/net/ipv4/conf/{interface}/promote_secondaries"


@dataclass(frozen=True, slots=True)
class HostSnapshot:
    """A snapshot: interfaces by number, and for each address the interfaces that carry it."""

    links: dict[int, Link]
    addresses: dict[bytes, tuple[InterfaceAddress, ...]]


def primary_name(interface: str) -> str:
    """Return an interface's primary name, given any of its names (ip-link(8), altname), or the name given."""
    try:
        return socket.if_indextoname(socket.if_nametoindex(interface))
    except OSError:
        return interface


class HostAddresses:
    """The host's addresses. Any method may have to wait while another program changes the network."""

    def __init__(self, log: Callable[[str], None]) -> None:
        """Raises HostError."""
        self._log = log
        self._route = Netlink()
        self._diag = Netlink(connections.FAMILY)
        self._events = netlink.open_events()
        self._snapshot = HostSnapshot({}, {})
        self._is_stale = True
        self._prepared: set[int] = set()
        #: All addresses that this process has added or removed.
        self.managed: set[bytes] = set(_DUMMIES.values())
        #: True if the kernel itself can end TCP connections.
        self.can_destroy = connections.can_destroy(self._diag)
        if not self.can_destroy:
            log("this kernel cannot end connections (no CONFIG_INET_DIAG_DESTROY); using raw packets instead")

    def close(self) -> None:
        for each in (self._route, self._diag, self._events):
            each.close()

    def fileno(self) -> int:
        """Readable when something has changed; call `drain_events` then."""
        return self._events.fileno()

    def drain_events(self) -> bool:
        """Read the kernel's events. Returns whether there were any; the last snapshot is out of date then."""
        has_changed = netlink.drain(self._events)
        self._is_stale |= has_changed
        return has_changed

    def snapshot(self) -> HostSnapshot:
        """Return the state as of the last `drain_events`. Raises HostError."""
        if self._is_stale:
            try:
                links = netlink.links(self._route)
                assigned = netlink.addresses(self._route)
            except OSError as error:
                raise HostError(f"cannot list the host's addresses: {error.strerror}") from error
            self._snapshot = HostSnapshot(links, {})
            for each in dict.fromkeys(assigned):
                self._update_snapshot(each.address, (*self._assignments(each.address), each))
            self._is_stale = False
        return self._snapshot

    def link(self, interface: str) -> Link:
        """Return the interface with this name. Raises HostError."""
        interface = primary_name(interface)
        for _ in range(2):
            for link in self.snapshot().links.values():
                if link.name == interface:
                    return link
            self._is_stale = True
        raise HostError(f"cannot find interface '{interface}': this host has none of that name")

    def has_address(self, address: bytes) -> bool:
        """True if any interface carried the address in the last snapshot."""
        return address in self._snapshot.addresses

    def add(self, address: bytes, prefix: int, interface: str, public: Collection[bytes]) -> None:
        """Add the address to this interface, and remove it from all others. Raises HostError.

        `public`: the public addresses that this host has already.
        """
        self.managed.add(address)
        link = self.link(interface)
        self._enable_promote_secondaries(link)
        # Outgoing connections must not use a public address as their source. The kernel ensures that for
        # IPv4. For IPv6 the address is marked deprecated, but only if the link has a fixed address: otherwise
        # the kernel would prefer a source on another network.
        is_deprecated = len(address) == 16 and self._has_fixed_ipv6(link, {address, *public})
        with netlink.open_events(netlink.IPV6_ROUTES) as routes:
            self._add(InterfaceAddress(address, prefix, link.index), interface, is_deprecated=is_deprecated)
            # Without a carrier the kernel does not use an IPv6 address yet, so there is nothing to wait for.
            if len(address) == 16 and link.is_up:
                self._wait_for_local_route(address, routes)

    def move_to_loopback(self, address: bytes) -> None:
        """Keep an address usable for its connections, but on no network. Raises HostError."""
        self.managed.add(address)
        self._is_stale = True
        self.snapshot()
        target = InterfaceAddress(
            address, 8 * len(address), netlink.LOOPBACK_INDEX, metric=netlink.KEPT_METRIC
        )
        self._add(target, "lo", is_deprecated=len(address) == 16)

    def probe(self, address: bytes, interface: str) -> None:
        """Add a dummy address of the same family to an interface, and remove it. Raises HostError."""
        dummy = InterfaceAddress(_DUMMIES[len(address)], 8 * len(address), self.link(interface).index)
        is_present = dummy in self._assignments(dummy.address)
        try:
            netlink.add_address(self._route, dummy, is_deprecated=len(address) == 16)
        except OSError as error:
            if error.errno != errno.EEXIST:
                raise HostError(f"cannot put an address on '{interface}': {error.strerror}") from error
        if not is_present:
            self._delete(dummy)

    def yield_to(self, fixed: InterfaceAddress, public: Collection[bytes]) -> None:
        """Make an address that came after the public ones the source of the host's own connections.

        Otherwise those, to Ceph or LDAP for example, would break when a public address moves.
        Raises HostError.
        """
        try:
            on_link = [
                each
                for each in netlink.addresses(self._route)
                if each.index == fixed.index and len(each.address) == len(fixed.address)
            ]
            if fixed not in on_link:
                return
            if len(fixed.address) == 16:
                for each in on_link:
                    if each.address in public:
                        netlink.deprecate_address(self._route, each)
                return
            # IPv4 uses the first address of a subnet.
            subnet = [each for each in on_link if _subnet(each) == _subnet(fixed)]
            if subnet[0].address in public:
                for each in reversed(subnet[: subnet.index(fixed)]):
                    if each.address in public:
                        self._move_to_end(each)
        except OSError as error:
            name = format_address(fixed.address)
            raise HostError(
                f"cannot make '{name}' the source of new connections: {error.strerror}"
            ) from error

    def _move_to_end(self, entry: InterfaceAddress) -> None:
        """Remove and add an IPv4 address. Meanwhile a copy keeps its packets and routes working."""
        copy = InterfaceAddress(entry.address, 32, entry.index)
        netlink.add_address(self._route, copy)
        try:
            self._delete(entry)
            netlink.add_address(self._route, entry)
        finally:
            self._is_stale = True
            self._delete(copy)

    def _has_fixed_ipv6(self, link: Link, public: Collection[bytes]) -> bool:
        return any(
            each.index == link.index
            for address, assigned in self._snapshot.addresses.items()
            if len(address) == 16 and address not in public and not netlink.is_link_local(address)
            for each in assigned
        )

    def _add(self, target: InterfaceAddress, interface: str, *, is_deprecated: bool) -> None:
        address = target.address
        assigned = [each for each in self._assignments(address) if each != target]
        if len(address) == 16:
            # An interface has an IPv6 address only once, even with different prefixes.
            for each in [each for each in assigned if each.index == target.index]:
                self._delete(each)
                assigned.remove(each)
        try:
            is_kept = target.metric == netlink.KEPT_METRIC
            netlink.add_address(self._route, target, is_deprecated=is_deprecated, has_host_scope=is_kept)
        except OSError as error:
            if error.errno != errno.EEXIST:
                cidr = f"{format_address(address)}/{target.prefix}"
                raise HostError(f"cannot put '{cidr}' on '{interface}': {error.strerror}") from error
        self._update_snapshot(address, (target, *assigned))
        for each in assigned:
            self._delete(each)

    def _wait_for_local_route(self, address: bytes, routes: socket.socket) -> None:
        """Wait for the route of a new IPv6 address. Without it the kernel drops packets for the address."""
        poll = select.poll()
        poll.register(routes, select.POLLIN)
        until_s = time.monotonic() + LOCAL_ROUTE_TIMEOUT_S
        try:
            while not netlink.is_local(self._route, address):
                if not poll.poll(max(0.0, until_s - time.monotonic()) * 1000):
                    # The address has been added anyway.
                    return
                netlink.drain(routes)
        except OSError as error:
            raise HostError(
                f"cannot look for the route of '{format_address(address)}': {error.strerror}"
            ) from error

    def remove(self, address: bytes, interface: str = "") -> bool:
        """Remove the address from an interface, or from all of them if no name is given.

        Returns whether no interface has it now. Raises HostError.
        """
        self.managed.add(address)
        # Another program may have added the address since the last snapshot.
        snapshot = self.snapshot()
        if not self.has_address(address):
            self._is_stale = True
            snapshot = self.snapshot()
        is_elsewhere = False
        for each in self._assignments(address):
            link = snapshot.links.get(each.index)
            if interface and (link is None or link.name != interface):
                is_elsewhere = True
            else:
                self._delete(each)
        return not is_elsewhere

    def list_connections(self, addresses: Collection[bytes]) -> list[TcpSocket]:
        """Return the TCP connections at these addresses. Raises HostError."""
        try:
            return connections.list_sockets(self._diag, addresses)
        except OSError as error:
            raise HostError(f"cannot list the host's connections: {error.strerror}") from error

    def kill_connections(
        self,
        addresses: Collection[bytes],
        sender: RawSender | None,
        is_spared: Callable[[TcpSocket], bool] = lambda _socket: False,
    ) -> list[TcpSocket]:
        """Kill the TCP connections at these addresses, and return them. Raises HostError.

        Clients get a RST only if the address is still on this host. Without `can_destroy`, it must be.
        """
        try:
            sockets = [
                each for each in connections.list_sockets(self._diag, addresses) if not is_spared(each)
            ]
            if not self.can_destroy:
                if sender is None:
                    raise PermissionError(
                        errno.EPERM, "this kernel cannot do that, and raw sockets are not allowed"
                    )
                connections.reset(sender, sockets)
            elif (failure := connections.destroy(self._diag, sockets)) is not None:
                raise failure
        except OSError as error:
            names = "', '".join(sorted(map(format_address, addresses)))
            raise HostError(f"cannot end the connections of '{names}': {error.strerror}") from error
        return sockets

    def _delete(self, assigned: InterfaceAddress) -> None:
        link = self._snapshot.links.get(assigned.index)
        if link is not None:
            self._enable_promote_secondaries(link)
        try:
            netlink.delete_address(self._route, assigned)
        except OSError as error:
            # The address has gone by itself, or with its interface.
            if error.errno not in (errno.EADDRNOTAVAIL, errno.ENODEV):
                cidr = f"{format_address(assigned.address)}/{assigned.prefix}"
                where = link.name if link is not None else f"interface {assigned.index}"
                raise HostError(f"cannot remove '{cidr}' from '{where}': {error.strerror}") from error
        address = assigned.address
        self._update_snapshot(address, tuple(each for each in self._assignments(address) if each != assigned))

    def _assignments(self, address: bytes) -> tuple[InterfaceAddress, ...]:
        return self._snapshot.addresses.get(address, ())

    def _update_snapshot(self, address: bytes, assigned: tuple[InterfaceAddress, ...]) -> None:
        """Record our own change: the next one may follow before the kernel's event arrives."""
        if assigned:
            self._snapshot.addresses[address] = assigned
        else:
            self._snapshot.addresses.pop(address, None)

    def _enable_promote_secondaries(self, link: Link) -> None:
        """Prepare an interface for public addresses, once."""
        if link.index in self._prepared:
            return
        self._prepared.add(link.index)
        path = _PROMOTE_PATH.format(interface=link.name)
        try:
            with open(path, "rb") as file:
                is_set = file.read() == b"1\n"
            if not is_set:
                with open(path, "wb") as file:
                    file.write(b"1")
        except OSError as error:
            self._log(
                f"cannot set '{path}' to 1: {error.strerror}; "
                "when its first address is removed, the others of that network go with it"
            )


def _subnet(entry: InterfaceAddress) -> tuple[int, int]:
    """The network bits of an IPv4 address, and their number."""
    return int.from_bytes(entry.address, "big") >> 32 - entry.prefix, entry.prefix
