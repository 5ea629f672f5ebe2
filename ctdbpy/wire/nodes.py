# SPDX-License-Identifier: GPL-3.0-or-later
"""Structures about nodes: addresses, flags, bans, the vnnmap, elections, and requests to the leader.

Source: Samba's ctdb/protocol/protocol.h (ctdb_vnn_map to ctdb_disable_message).
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final, Self

from ctdbpy.wire.addresses import SockAddr
from ctdbpy.wire.buffers import Reader, Writer
from ctdbpy.wire.codecs import Numbers, Structure
from ctdbpy.wire.constants import INVALID_GENERATION
from ctdbpy.wire.fields import (
    Fields,
    Padding,
    UInt32,
)


@dataclass(frozen=True, slots=True, order=True)
class Timeval(Numbers):
    """A point in time since 1970; all zero means never."""

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=qq")

    sec: int = 0
    usec: int = 0

    @classmethod
    def of(cls, time_s: float) -> Self:
        """From seconds, rounded to microseconds."""
        sec, usec = divmod(round(time_s * 1_000_000), 1_000_000)
        return cls(sec, usec)

    @property
    def time_s(self) -> float:
        return self.sec + self.usec / 1_000_000


NEVER: Final = Timeval()

_HAS_RANGES: Final = 0x43540001


@dataclass(frozen=True, slots=True)
class VnnMap(Structure):
    """The lmasters, and the generation of the recovery that chose them.

    has_ranges: Ranges of keys get their own lmasters in this generation. Only our SETVNNMAP has this field,
    and only if it is true: other daemons would refuse the longer structure.
    """

    generation: int = INVALID_GENERATION
    map: tuple[int, ...] = ()
    has_ranges: bool = False

    def write(self, writer: Writer) -> None:
        writer.u32(self.generation, "generation").u32(len(self.map), "size")
        for pnn in self.map:
            writer.u32(pnn, "map")
        if self.has_ranges:
            writer.u32(_HAS_RANGES, "flags")

    @classmethod
    def read(cls, reader: Reader) -> Self:
        generation, size = reader.u32("generation"), reader.count(4, "size")
        lmasters = tuple(reader.u32("map") for _ in range(size))
        return cls(generation, lmasters, reader.remaining >= 4 and reader.u32("flags") == _HAS_RANGES)


@dataclass(frozen=True, slots=True)
class NodeEntry(Structure):
    """A node of the nodes file; a deleted one keeps its number and has the address 0.0.0.0."""

    SIZE: ClassVar[int] = 36

    pnn: int
    flags: int
    address: SockAddr

    def write(self, writer: Writer) -> None:
        writer.u32(self.pnn, "pnn").u32(self.flags, "flags")
        self.address.write(writer)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        return cls(reader.u32("pnn"), reader.u32("flags"), SockAddr.read(reader))


@dataclass(frozen=True, slots=True)
class NodeMap(Fields):
    nodes: tuple[NodeEntry, ...] = ()


@dataclass(frozen=True, slots=True)
class NodeFlagChange(Numbers):
    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=III")

    pnn: int
    new_flags: int
    old_flags: int


@dataclass(frozen=True, slots=True)
class BanState(Numbers):
    """A node and the seconds for which it is banned; 0 if it is not, or to end its ban."""

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=II")

    pnn: int
    time_s: int


@dataclass(frozen=True, slots=True)
class Uptime(Fields):
    SIZE: ClassVar[int] = 64

    now: Timeval
    start: Timeval
    recovery_start: Timeval = NEVER
    recovery_end: Timeval = NEVER


@dataclass(frozen=True, slots=True)
class ElectionMessage(Fields):
    """A candidate's claim to lead. The earliest `priority_time` wins; only ctdbd reads `num_connected`."""

    SIZE: ClassVar[int] = 32

    num_connected: Annotated[UInt32, Padding(4)]
    priority_time: Timeval
    pnn: UInt32
    node_flags: UInt32


@dataclass(frozen=True, slots=True)
class SrvidMessage(Numbers):
    """Where to send the answer to a message; srvid 0 if none is wanted."""

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=I4xQ")

    pnn: int
    srvid: int


@dataclass(frozen=True, slots=True)
class DisableMessage(Numbers):
    """Ask the leader to run no takeover runs or recoveries for some seconds; 0 allows them again."""

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=I4xQI4x")

    pnn: int
    srvid: int
    timeout_s: int
