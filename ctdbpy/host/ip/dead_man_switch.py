# SPDX-License-Identifier: GPL-3.0-or-later
"""A dead man's switch: the kernel uses public addresses only while the process that holds them is alive.

If all processes of a host hang (out of memory, a hung disk), its kernel continues. It answers ARP for
its addresses and acknowledges what clients send, while another node already serves them. So nftables rules
drop all packets to and from held addresses unless a certain set has an element. That element expires with the
lease, and this process renews it.

The rules stay if this process is killed. If its daemon died as well, no process removes the addresses, but
the kernel no longer uses them. The next process that holds such an address here lets its packets pass again.

Nodes of several clusters can share a host, so chains and sets have their owner in their names. The tables are
common to all: an earlier release deletes them when it starts, so no rule is left to drop its packets.

Source: nft(8).
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Callable, Collection
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip.announcements import format_address, pack_address
from ctdbpy.host.ip.nftables import Nftables, TimedSet, delete_elements
from ctdbpy.host.ip.table_watch import Stamp, exists

#: Renew the element after this fraction of its timeout, so that some renewals may come late.
_RENEW_FRACTION: Final = 1 / 3
#: Two clocks are read one after the other, so a smaller change does not mean that the lease was shortened.
_CLOCK_TOLERANCE_S: Final = 0.01
#: Retry delays after a failure. The short one applies if the rules could not be removed, because they would
#: silence the addresses of a healthy host.
_RETRY_S: Final = 60.0
_CLEANUP_RETRY_S: Final = 0.1
#: A change fails if a firewall flushes all rules meanwhile. One that restarts does so several times.
_RETRIES: Final = 10

#: OWNER stands for the name of the owner.
_RULES: Final = """
table arp ctdbpy {
    set held4_OWNER { type ipv4_addr; }
    set alive_OWNER { type ether_type; flags timeout; }
    chain out_OWNER {
        type filter hook output priority 0; policy accept;
        arp saddr ip @held4_OWNER meta protocol != @alive_OWNER drop
    }
}
table inet ctdbpy {
    set held4_OWNER { type ipv4_addr; }
    set held6_OWNER { type ipv6_addr; }
    set alive_OWNER { type ether_type; flags timeout; }
    chain in_OWNER {
        type filter hook input priority -400; policy accept;
        ip daddr @held4_OWNER meta protocol != @alive_OWNER drop
        ip6 daddr @held6_OWNER meta protocol != @alive_OWNER drop
    }
    chain out_OWNER {
        type filter hook output priority -400; policy accept;
        ip saddr @held4_OWNER meta protocol != @alive_OWNER drop
        ip6 saddr @held6_OWNER meta protocol != @alive_OWNER drop
    }
}
"""
_TABLES: Final = ("arp ctdbpy", "inet ctdbpy")
#: By family, the elements that expire: the Ethernet types of ARP, IPv4 and IPv6. They are removed and added
#: again each time, because kernels before 6.12 do not change the time of an existing element.
_ALIVE: Final = {"arp": (b"\x08\x06",), "inet": (b"\x08\x00", b"\x86\xdd")}
#: The sets for addresses of this many bytes.
_SETS: Final = {4: ("arp ctdbpy held4", "inet ctdbpy held4"), 16: ("inet ctdbpy held6",)}
#: In the listing of a table: a chain, or a set with its elements.
_OBJECT: Final = re.compile(r"(chain|set) (\S+) \{(?:[^{}]*elements = \{([^}]*)\})?")


class DeadManSwitch:
    """Call `update` when addresses or the lease may have changed, and at `deadline_s` at the latest.

    owner: tells this node from others on the host; letters, digits and underscores.
    """

    def __init__(self, log: Callable[[str], None], owner: str) -> None:
        self._log = log
        self._owner = owner
        self._alive = tuple(TimedSet(each, "ctdbpy", f"alive_{owner}", keys) for each, keys in _ALIVE.items())
        #: By table and set: the addresses of other owners, when this process last listed them.
        self._foreign: dict[tuple[str, str], set[bytes]] = {}
        self._nft: Nftables | None = None
        #: True once the rules of any earlier helper have been removed.
        self._is_clear = False
        self._has_rules = False
        #: Of the loaded rules. Empty if they have to be loaded.
        self._stamps: list[Stamp] = []
        self._retry_at_s = 0.0
        self._watched: frozenset[bytes] = frozenset()
        #: When the elements expire; 0 if there are none.
        self._expires_s = 0.0
        self._last_error = ""
        #: When to renew, by the monotonic clock; None if nothing expires.
        self.deadline_s: float | None = None

    @property
    def is_silent(self) -> bool:
        """True if the rules let no packet of the watched addresses pass."""
        return bool(self._watched) and not self._expires_s

    def close(self) -> bool:
        """Remove the rules. Returns whether none are left."""
        try:
            if self._has_rules:
                self._nft = self._nft or Nftables()
                self._remove_rules(self._nft)
                self._has_rules = False
        except HostError:
            pass
        self._reset()
        return not self._has_rules

    def _reset(self) -> None:
        if self._nft is not None:
            self._nft.close()
            self._nft = None
        self._watched, self.deadline_s = frozenset(), None
        self._stamps = []

    def check_rules(self) -> None:
        """Call this when nftables have changed. The next `update` repairs what a firewall has done."""
        if self._nft is None:
            # A saved copy of the rules would silence addresses that need no lease now.
            self._is_clear = False
        elif all(stamp.is_intact() for stamp in self._stamps):
            # The firewall may have loaded a copy that was saved on another node.
            with contextlib.suppress(HostError):
                for table in _TABLES:
                    self._list_objects(self._nft, table)
        else:
            self._stamps = []

    def update(self, held: Collection[bytes], remaining_s: float | None) -> None:
        """Let the kernel use these addresses for `remaining_s`, which may be 0. None: no limit."""
        if held and remaining_s is None and not self._is_clear:
            self._clear()
        self._claim(held)
        now_s = time.monotonic()
        if now_s < self._retry_at_s:
            return
        if remaining_s is None and not self._watched:
            self.close()
            return
        addresses = frozenset(held) if remaining_s is not None else frozenset()
        timeout_s = remaining_s if addresses and remaining_s is not None and remaining_s > 0 else None
        # Also renew if the lease became shorter, and at the start and the end of a silence.
        is_due = bool(addresses) and (
            (self.deadline_s is not None and now_s >= self.deadline_s)
            or self.is_silent is not (timeout_s is None)
            or (timeout_s is not None and now_s + timeout_s < self._expires_s)
        )
        if self._stamps and addresses == self._watched and not is_due:
            return
        try:
            self._apply_with_retries(addresses, timeout_s)
        except HostError as error:
            self._retry_at_s = now_s + (_RETRY_S if self.close() else _CLEANUP_RETRY_S)
            self.deadline_s = self._retry_at_s if self._has_rules else None
            if str(error) != self._last_error:
                self._last_error = str(error)
                self._log(
                    f"{error}; if this host hangs, it may go on answering for addresses that another node has"
                )
        else:
            self._last_error = ""
            self.deadline_s = None if timeout_s is None else now_s + timeout_s * _RENEW_FRACTION
            self._expires_s = 0.0 if timeout_s is None else now_s + timeout_s - _CLOCK_TOLERANCE_S

    def _apply_with_retries(self, addresses: frozenset[bytes], timeout_s: float | None) -> None:
        for _ in range(_RETRIES):
            with contextlib.suppress(HostError):
                self._apply(addresses, timeout_s)
                return
            self._stamps = []
        self._apply(addresses, timeout_s)

    def _apply(self, addresses: frozenset[bytes], timeout_s: float | None) -> None:
        self._nft = self._nft or Nftables()
        if not self._stamps:
            # Create the tables before the first address arrives, because that is slower than adding one.
            self._remove_rules(self._nft)
            stamps = [Stamp(table, chain=f"stamp_{self._owner}") for table in _TABLES]
            self._nft.run(_RULES.replace("OWNER", self._owner) + "".join(each.commands for each in stamps))
            self._stamps, self._watched = stamps, frozenset()
            self._is_clear = self._has_rules = True
            self._claim(addresses)
        if timeout_s is not None:
            # Before addresses are added, or the rules would drop their packets for a moment.
            self._nft.refill(self._alive, max(1, int(timeout_s * 1000)))
        commands = _elements("add", self._owner, addresses - self._watched)
        commands += _elements("delete", self._owner, self._watched - addresses)
        if addresses and timeout_s is None:
            commands += "".join(f"flush set {each.family} {each.table} {each.name}\n" for each in self._alive)
        if commands:
            self._nft.run(commands)
        self._watched = addresses

    def _clear(self) -> None:
        """Remove the rules that a killed helper has left."""
        self._is_clear = True
        tables = list(filter(exists, _TABLES))
        if not tables:
            return
        # Without the library, no helper can have made any.
        with contextlib.suppress(HostError), contextlib.closing(Nftables()) as nft:
            self._remove_rules(nft, tables)

    def _remove_rules(self, nft: Nftables, tables: Collection[str] = _TABLES) -> None:
        """Remove this owner's chains and sets, and empty tables. Note the addresses of other owners."""
        self._foreign = {}
        for table in tables:
            nft.run(f"add table {table}")
            objects = self._list_objects(nft, table)
            own = sorted((kind, name) for kind, name in objects if self._is_own(name))
            commands = [f"flush chain {table} {name}" for kind, name in own if kind == "chain"]
            commands += [f"delete {kind} {table} {name}" for kind, name in own]
            if len(own) == len(objects):
                commands = [f"delete table {table}"]
            if commands:
                nft.run("\n".join(commands))

    def _list_objects(self, nft: Nftables, table: str) -> list[tuple[str, str]]:
        """Return kind and name of a table's chains and sets. Note the addresses of other owners."""
        objects = _OBJECT.findall(nft.run(f"list table {table}"))
        for _kind, name, elements in objects:
            if elements and name.startswith("held") and not self._is_own(name):
                self._foreign[table, name] = set(map(pack_address, elements.replace(",", " ").split()))
        return [(kind, name) for kind, name, _elements in objects]

    def _is_own(self, name: str) -> bool:
        return name.partition("_")[2] == self._owner

    def _claim(self, held: Collection[bytes]) -> None:
        """Take this node's addresses out of sets that a killed helper has left under another name.

        It belonged to an earlier release, or the node's private address or port has changed since.
        """
        for (table, name), addresses in self._foreign.items():
            if claimed := addresses.intersection(held):
                addresses -= claimed
                # The set may be gone by now.
                with contextlib.suppress(HostError), contextlib.closing(Nftables()) as nft:
                    nft.run(delete_elements(table, name, ", ".join(map(format_address, claimed))))


def _elements(verb: str, owner: str, addresses: Collection[bytes]) -> str:
    lines = ""
    for length, sets in _SETS.items():
        names = ", ".join(sorted(format_address(address) for address in addresses if len(address) == length))
        if names:
            lines += "".join(f"{verb} element {each}_{owner} {{ {names} }}\n" for each in sets)
    return lines
