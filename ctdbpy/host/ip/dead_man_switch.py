# SPDX-License-Identifier: GPL-3.0-or-later
"""A dead man's switch: the kernel uses public addresses only while the process that holds them is alive.

If all processes of a host hang (out of memory, a hung disk), its kernel continues. It answers ARP for
its addresses and acknowledges what clients send, while another node already serves them. So nftables rules
drop all packets to and from held addresses unless a certain set has an element. That element expires with the
lease, and this process renews it.

The tables stay if this process is killed. If its daemon died as well, no process removes the addresses, but
the kernel no longer uses them. The next process that holds addresses here first removes the tables.

Source: nft(8).
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Collection
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip.announcements import format_address
from ctdbpy.host.ip.nftables import Nftables, TimedSet, delete_table

#: Renew the element after this fraction of its timeout, so that some renewals may come late.
_RENEW_FRACTION: Final = 1 / 3
#: Two clocks are read one after the other, so a smaller change does not mean that the lease was shortened.
_CLOCK_TOLERANCE_S: Final = 0.01
#: While addresses are silent, check this often that no other program has removed the rules.
_CHECK_S: Final = 0.1
#: Retry delays after a failure. The short one applies if the rules could not be removed, because they would
#: silence the addresses of a healthy host.
_RETRY_S: Final = 60.0
_CLEANUP_RETRY_S: Final = 0.1

_CLEAR: Final = delete_table("arp ctdbpy") + delete_table("inet ctdbpy")
_TABLES: Final = """
table arp ctdbpy {
    set held4 { type ipv4_addr; }
    set alive { type ether_type; flags timeout; }
    chain out {
        type filter hook output priority 0; policy accept;
        arp saddr ip @held4 meta protocol != @alive drop
    }
}
table inet ctdbpy {
    set held4 { type ipv4_addr; }
    set held6 { type ipv6_addr; }
    set alive { type ether_type; flags timeout; }
    chain in {
        type filter hook input priority -400; policy accept;
        ip daddr @held4 meta protocol != @alive drop
        ip6 daddr @held6 meta protocol != @alive drop
    }
    chain out {
        type filter hook output priority -400; policy accept;
        ip saddr @held4 meta protocol != @alive drop
        ip6 saddr @held6 meta protocol != @alive drop
    }
}
"""
#: The elements that expire: the Ethernet types of ARP, IPv4 and IPv6. They are removed and added again each
#: time, because kernels before 6.12 do not change the time of an existing element.
_ALIVE: Final = (
    TimedSet("arp", "ctdbpy", "alive", (b"\x08\x06",)),
    TimedSet("inet", "ctdbpy", "alive", (b"\x08\x00", b"\x86\xdd")),
)
_SILENCE: Final = "".join(f"flush set {each.family} {each.table} {each.name}\n" for each in _ALIVE)
#: The sets for addresses of this many bytes.
_SETS: Final = {4: ("arp ctdbpy held4", "inet ctdbpy held4"), 16: ("inet ctdbpy held6",)}


class DeadManSwitch:
    """Call `update` when addresses or the lease may have changed, and at `deadline_s` at the latest."""

    def __init__(self, log: Callable[[str], None]) -> None:
        self._log = log
        self._nft: Nftables | None = None
        #: True once the tables of any earlier helper have been removed.
        self._is_clear = False
        self._has_rules = False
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
                self._nft.run(_CLEAR)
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

    def update(self, held: Collection[bytes], remaining_s: float | None) -> None:
        """Let the kernel use these addresses for `remaining_s`, which may be 0. None: no limit."""
        if held and remaining_s is None and not self._is_clear:
            self._clear()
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
            self.deadline_s is None
            or now_s >= self.deadline_s
            or self.is_silent is not (timeout_s is None)
            or (timeout_s is not None and now_s + timeout_s < self._expires_s)
        )
        if self._nft is not None and addresses == self._watched and not is_due:
            return
        try:
            try:
                self._apply(addresses, timeout_s)
            except HostError:
                if self._nft is None or not self._is_clear:
                    raise
                # Another program has flushed all rules, as firewalls do. Recreate ours.
                self._reset()
                self._apply(addresses, timeout_s)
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
            interval_s = _CHECK_S if timeout_s is None else timeout_s * _RENEW_FRACTION
            self.deadline_s = now_s + interval_s if addresses else None
            self._expires_s = 0.0 if timeout_s is None else now_s + timeout_s - _CLOCK_TOLERANCE_S

    def _apply(self, addresses: frozenset[bytes], timeout_s: float | None) -> None:
        if self._nft is None:
            # Create the tables before the first address arrives, because that is slower than adding one.
            self._nft = Nftables()
            self._nft.run(_CLEAR + _TABLES)
            self._is_clear = self._has_rules = True
        if timeout_s is not None:
            # Before addresses are added, or the rules would drop their packets for a moment.
            self._nft.refill(_ALIVE, max(1, int(timeout_s * 1000)))
        commands = _elements("add", addresses - self._watched) + _elements(
            "delete", self._watched - addresses
        )
        if addresses and timeout_s is None:
            commands += _SILENCE
        if commands:
            self._nft.run(commands)
        self._watched = addresses

    def _clear(self) -> None:
        """Remove the tables that a killed helper has left."""
        self._is_clear = True
        # Without the library, no helper can have made any.
        with contextlib.suppress(HostError), contextlib.closing(Nftables()) as nft:
            nft.run(_CLEAR)


def _elements(verb: str, addresses: Collection[bytes]) -> str:
    lines = ""
    for length, sets in _SETS.items():
        names = ", ".join(sorted(format_address(address) for address in addresses if len(address) == length))
        if names:
            lines += "".join(f"{verb} element {each} {{ {names} }}\n" for each in sets)
    return lines
