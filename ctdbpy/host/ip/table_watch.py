# SPDX-License-Identifier: GPL-3.0-or-later
"""Notices at once when a firewall deletes one of our nftables tables, or loads a saved copy of it.

Each table gets a `Stamp` when it is loaded. The process that needs the table waits for `RulesetEvents`, and
loads the table again if its stamp is no longer intact. `xfrm` covers the moment in between.

Source: docs/decisions/039; Linux' uapi headers netfilter/nfnetlink.h and netfilter/nf_tables.h.
"""

from __future__ import annotations

import functools
import os
import socket
import struct
import threading
from contextlib import suppress
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip import netlink
from ctdbpy.host.ip.connections import attach_filter

_NETLINK_NETFILTER: Final = 12
_NFNLGRP_NFTABLES: Final = 7
_NFTABLES: Final = 10 << 8
_GET_TABLE: Final = _NFTABLES | 1
_GET_RULE: Final = _NFTABLES | 7
_NEW_ELEMENTS: Final = _NFTABLES | 12
_GET_ELEMENTS: Final = _NFTABLES | 13
_DELETE_ELEMENTS: Final = _NFTABLES | 14
_NEW_GENERATION: Final = _NFTABLES | 15
_FAMILIES: Final = {"inet": 1, "ip": 2, "arp": 3, "netdev": 5}
_NFGENMSG: Final = struct.Struct("B3x")
#: Attributes of a table, of a rule, and of a list of elements.
_TABLE_HANDLE: Final = 4
_RULE_COMMENT: Final = 7
_ELEMENTS: Final = 3

#: A socket filter. The dead man's switch renews its elements all the time, which must wake no process.
_NO_ELEMENT_EVENTS: Final = (
    (0x28, 0, 0, 4),  # Load the kind of the first message.
    (0x15, 3, 0, socket.htons(_NEW_ELEMENTS)),  # For each of these three, go to the last line.
    (0x15, 2, 0, socket.htons(_DELETE_ELEMENTS)),
    (0x15, 1, 0, socket.htons(_NEW_GENERATION)),
    (0x06, 0, 0, netlink.READ_BYTES),  # Pass the packet.
    (0x06, 0, 0, 0),  # Drop it.
)

_query_lock = threading.Lock()


class RulesetEvents:
    """Its `sockets` become readable when any table, chain or rule changes. Without nftables: none."""

    def __init__(self) -> None:
        self.sockets: list[socket.socket] = []
        flags = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        with suppress(OSError), socket.socket(socket.AF_NETLINK, flags, _NETLINK_NETFILTER) as events:
            attach_filter(events, _NO_ELEMENT_EVENTS)
            events.bind((0, 1 << _NFNLGRP_NFTABLES - 1))
            self.sockets.append(events.dup())

    def close(self) -> None:
        for each in self.sockets:
            each.close()

    def drain(self) -> bool:
        """Discard the events, and return whether there were any."""
        return any(map(netlink.drain, self.sockets))


class Stamp:
    """Identifies one load of a table ("FAMILY NAME"), by a comment in a chain that no packet passes.

    text: random by default. Processes that load the same rules can agree on one.
    """

    def __init__(self, table: str, *, chain: str = "stamp", text: str = "") -> None:
        self._table = table
        self._chain = chain
        self._text = text or os.urandom(8).hex()
        #: The kernel's number of the table at the first check. A saved copy gets another.
        self._handle: bytes | None = None

    @property
    def commands(self) -> str:
        """The commands to append to those that create the table."""
        chain = f"{self._table} {self._chain}"
        return f'add chain {chain}\nadd rule {chain} return comment "{self._text}"\n'

    def is_intact(self) -> bool:
        """False if the table was deleted, flushed or replaced, or if a copy was added to it."""
        comments = [rule.get(_RULE_COMMENT, b"") for rule in _query(_GET_RULE, self._table, self._chain)]
        if len(comments) != 1 or self._text.encode() not in comments[0]:
            return False
        tables = _query(_GET_TABLE, self._table)
        if not tables:
            return False
        handle = tables[0].get(_TABLE_HANDLE, b"")
        if self._handle is None:
            self._handle = handle
        return handle == self._handle


def exists(table: str) -> bool:
    """Return whether the kernel has a table ("FAMILY NAME")."""
    return bool(_query(_GET_TABLE, table))


def has_elements(table: str, name: str) -> bool:
    """Return whether a set exists and is not empty."""
    return any(part.get(_ELEMENTS) for part in _query(_GET_ELEMENTS, table, name))


def _query(kind: int, table: str, part: str = "") -> list[dict[int, bytes]]:
    """Return the attributes of a table, or of all that one of its chains or sets has. Empty on errors."""
    family, name = table.split()
    request = _NFGENMSG.pack(_FAMILIES[family]) + netlink.attribute(1, f"{name}\0".encode())
    try:
        with _query_lock:
            kernel = _query_socket(os.getpid())
            if part:
                answers = kernel.dump(kind, request + netlink.attribute(2, f"{part}\0".encode()))
            else:
                answers = kernel.get(kind, request)
    except (HostError, OSError):
        return []
    return [dict(netlink.parse_attributes(body, _NFGENMSG.size)) for _kind, body in answers]


@functools.cache
def _query_socket(_pid: int) -> netlink.Netlink:
    """Each process keeps one: after a change of any table, closing it waits for an RCU grace period."""
    return netlink.Netlink(_NETLINK_NETFILTER)
