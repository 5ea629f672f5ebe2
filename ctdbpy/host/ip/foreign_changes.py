# SPDX-License-Identifier: GPL-3.0-or-later
"""Notices changes of the network after which the routes, rules and addresses of scripts may be missing.

Comparing lists would not do. If an address is removed and added at once, the lists are equal, but the kernel
has dropped the routes through that address. For IPv4 it does not even report that.

Source: rtnetlink(7); fib_disable_ip in Linux' net/ipv4/fib_frontend.c.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import dataclass, field

from ctdbpy.host.ip import netlink
from ctdbpy.host.ip.netlink import InterfaceAddress


@dataclass(slots=True)
class ForeignChanges:
    """affects_routes: routes may be lost, or can be added again. new_addresses: those of other programs."""

    affects_routes: bool = False
    new_addresses: set[InterfaceAddress] = field(default_factory=set)


class ForeignChangeWatch:
    """Reads the kernel's events. It ignores renewed lifetimes, and interfaces without a routable address."""

    def __init__(self, present: Iterable[InterfaceAddress], own: Container[bytes]) -> None:
        """own: the addresses that this process adds and removes. Raises HostError."""
        self._events = netlink.open_events(netlink.LINKS_AND_ADDRESSES | netlink.ROUTES | netlink.RULES)
        self._present = {each for each in present if not netlink.is_link_local(each.address)}
        self._own = own

    def close(self) -> None:
        self._events.close()

    def fileno(self) -> int:
        """Readable when `read` has work."""
        return self._events.fileno()

    def read(self) -> ForeignChanges:
        """Return the changes since the last call."""
        changes = ForeignChanges()
        for kind, body in netlink.read_events(self._events):
            match kind:
                case netlink.RTM_NEWADDR | netlink.RTM_DELADDR:
                    self._note_address(changes, body, is_added=kind == netlink.RTM_NEWADDR)
                case netlink.RTM_NEWLINK:
                    index = netlink.interface_set_up(body)
                    changes.affects_routes |= any(each.index == index for each in self._present)
                case netlink.RTM_DELROUTE:
                    changes.affects_routes |= netlink.is_protected_route(body)
                case netlink.RTM_DELRULE:
                    changes.affects_routes |= netlink.is_protected_rule(body)
                case netlink.OVERRUN:
                    changes.affects_routes = True
                case _:
                    pass  # Nothing is lost by a new route or rule.
        return changes

    def _note_address(self, changes: ForeignChanges, body: bytes, *, is_added: bool) -> None:
        entry = netlink.parse_address(body)
        if entry is None or netlink.is_link_local(entry.address):
            return
        was_present = self._has(entry)
        if is_added:
            self._present.add(entry)
        else:
            self._present.discard(entry)
        if entry.address in self._own or (was_present and self._has(entry)):
            return
        changes.affects_routes = True
        if is_added:
            changes.new_addresses.add(entry)

    def _has(self, entry: InterfaceAddress) -> bool:
        """The prefix does not count, or two clusters on a host would yield to each other for ever."""
        return any(each.address == entry.address and each.index == entry.index for each in self._present)
