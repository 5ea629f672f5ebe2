# SPDX-License-Identifier: GPL-3.0-or-later
"""What nodes send each other to find paths that lose large packets.

Source: docs/internals/protocol.md, "Packets of full size".
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Final

from ctdbpy.wire.constants import INVALID_GENERATION
from ctdbpy.wire.packets import ReqMessage
from ctdbpy.wire.srvids import SRVID_PADDING

#: The first bytes of a connection that is a probe or a report, not a node link. ctdbd reads them as the start
#: of a packet that is longer than any probe. It must never get the end: 4.17 aborts on a whole packet with a
#: wrong magic.
MARK: Final = struct.pack("<I4s", 1 << 18, b"CTMT")
#: The answer to a report.
NOTED: Final = b"\x01"

_REPORT: Final = struct.Struct("<8sII16x")


@dataclass(frozen=True, slots=True)
class LossReport:
    """IP packets of `size` bytes from the sender do not arrive. is_alone: the sender has no link at all."""

    size: int
    is_alone: bool

    def pack(self) -> bytes:
        """The bytes of the report, as many as a packet's header has."""
        return _REPORT.pack(MARK, self.size, self.is_alone)

    @classmethod
    def unpack(cls, head: bytes) -> LossReport:
        """Read a header that begins with `MARK`. A probe reads as a report with size 0."""
        _mark, size, flags = _REPORT.unpack(head)
        return cls(size, bool(flags & 1))


@dataclass(frozen=True, slots=True)
class MtuFault:
    """Large packets between this node and another one are lost, although small ones arrive.

    outbound, inbound: the size of the IP packets that are lost to that node and from it, 0 if none is known.
    is_alone: that node has reported that it has no link at all.
    """

    outbound: int = 0
    inbound: int = 0
    is_alone: bool = False


def probe(size: int) -> bytes:
    """Bytes for a connection that only tests the path."""
    return MARK.ljust(size, b"\0")


def padding(source: int, target: int, size: int) -> bytes:
    """A packet of more than `size` bytes that every daemon drops: a message without a listener."""
    return ReqMessage(INVALID_GENERATION, target, source, 0, SRVID_PADDING, bytes(size)).encode()
