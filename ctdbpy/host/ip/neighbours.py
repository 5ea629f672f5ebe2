# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks the kernel whether any neighbour of an interface is reachable, by IPv4 or IPv6.

The kernel confirms a neighbour when that answers a solicitation, or acknowledges new TCP data. Both show that
packets pass in both directions. Unlike the nodes' own probes, this also covers clients.

Source: RFC 4861, 7.3; Linux' uapi header neighbour.h; rtnetlink(7).
"""

from __future__ import annotations

import os
import socket
import struct
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.host.ip.netlink import Netlink, attribute, parse_attributes

#: So many neighbours are solicited at a time, those first that were reachable last.
SOLICITED_MAX: Final = 8

_RTM_NEWNEIGH, _RTM_GETNEIGH = 28, 30
_NLM_F_REPLACE: Final = 0x100
_NDA_DST, _NDA_CACHEINFO = 1, 3
_REACHABLE, _STALE, _DELAY, _PROBE, _FAILED = 0x02, 0x04, 0x08, 0x10, 0x20
_NTF_USE, _NTF_ROUTER = 0x01, 0x80
#: struct ndmsg: family, interface, state, flags, type.
_MESSAGE: Final = struct.Struct("=BxxxiHBB")
_TICKS: Final = struct.Struct("=I")


@dataclass(frozen=True, slots=True)
class _Neighbour:
    family: int
    address: bytes
    state: int
    flags: int
    confirmed_s: float


def solicit(interface: str) -> float | None:
    """Have the kernel verify some neighbours. Returns when it has last confirmed one, on the monotonic clock.

    This can wait for the RTNL lock. Raises OSError and HostError.
    """
    index = socket.if_nametoindex(interface)
    with closing(Netlink()) as netlink:
        neighbours = sorted(_list(netlink, index), key=lambda each: -each.confirmed_s)
        for each in neighbours[:SOLICITED_MAX]:
            with suppress(OSError):  # The entry may have expired meanwhile.
                _solicit(netlink, index, each)
    return max((each.confirmed_s for each in neighbours if each.state != _FAILED), default=None)


def _list(netlink: Netlink, index: int) -> Iterator[_Neighbour]:
    """The entries that the kernel has learned itself. Static ones prove nothing."""
    now_s, tick_s = time.monotonic(), 1 / os.sysconf("SC_CLK_TCK")
    for _kind, body in netlink.dump(_RTM_GETNEIGH, _MESSAGE.pack(socket.AF_UNSPEC, 0, 0, 0, 0)):
        family, interface, state, flags, _type = _MESSAGE.unpack_from(body)
        is_learned = state in (_REACHABLE, _STALE, _DELAY, _PROBE, _FAILED) and not flags & ~_NTF_ROUTER
        if interface == index and is_learned:
            attributes = dict(parse_attributes(body, _MESSAGE.size))
            (age_ticks,) = _TICKS.unpack_from(attributes[_NDA_CACHEINFO])
            yield _Neighbour(family, attributes[_NDA_DST], state, flags, now_s - age_ticks * tick_s)


def _solicit(netlink: Netlink, index: int, neighbour: _Neighbour) -> None:
    """A known neighbour is asked by unicast, and stays usable meanwhile. A failed one is resolved again."""
    flags = neighbour.flags
    if neighbour.state == _FAILED:
        flags |= _NTF_USE
    body = _MESSAGE.pack(neighbour.family, index, _PROBE, flags, 0) + attribute(_NDA_DST, neighbour.address)
    netlink.request(_RTM_NEWNEIGH, _NLM_F_REPLACE, body)
