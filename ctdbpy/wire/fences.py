# SPDX-License-Identifier: GPL-3.0-or-later
"""Structures of our own controls about fencing.

Source: docs/internals/protocol.md, "Own controls and messages".
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import ClassVar, Final, Self

from ctdbpy.wire.buffers import Reader, Writer, read_entries, read_list, write_list
from ctdbpy.wire.codecs import Numbers, Structure
from ctdbpy.wire.fields import (
    CountedText,
    Fields,
    UInt32,
    UInt64,
)

#: `Silence.watchdog_ms` of a node that the answering one has not been linked with since it started.
UNKNOWN_WATCHDOG: Final = 0xFFFFFFFF


class LeftOut(IntEnum):
    """The reply status of LEAVE_OUT: what the answering node knows about a node that the leader lost."""

    UNHEARD = 0
    HEARD = 1
    #: Its databases are frozen, and it has no public address.
    GIVEN_UP = 2


@dataclass(frozen=True, slots=True)
class Silence(Numbers):
    """For how long a node has not confirmed a peer's heartbeats, and that peer's watchdog timeout.

    since_ms: 0 if it does so now. watchdog_ms: 0 if the other node has none.
    """

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=QII")

    since_ms: int
    pnn: int
    watchdog_ms: int


@dataclass(frozen=True, slots=True)
class Silences(Structure):
    """One entry for each other node."""

    entries: tuple[Silence, ...] = ()

    def write(self, writer: Writer) -> None:
        writer.u32(len(self.entries), "num").u32(0, "padding")
        for entry in self.entries:
            entry.write(writer)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        number = reader.count(Silence.SIZE, "num")
        reader.u32("padding")
        return cls(read_entries(reader, Silence, number))


@dataclass(frozen=True, slots=True)
class PoweredOff(Numbers):
    """The fence devices of this level report a node as off, after its guard with this boot id was heard."""

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=QII")

    boot_id: int
    pnn: int
    level: int


@dataclass(frozen=True, slots=True)
class PowerCut(Numbers):
    """The sender has had the fence devices of this level cut a node's power, and will restore it."""

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=II")

    pnn: int
    level: int


@dataclass(frozen=True, slots=True)
class FenceState(Fields):
    """What a fence device of node `pnn` has answered.

    wall_us: when. level: devices of one level are used together, levels one after the other.
    state: `on`, `off`, `ready`, or "" if the device cannot be asked or has failed; `error` then says why.
    """

    wall_us: UInt64
    pnn: UInt32
    level: UInt32
    device: CountedText
    state: CountedText
    error: CountedText

    SIZE_MIN: ClassVar[int] = 28


@dataclass(frozen=True, slots=True)
class FenceTime(Numbers):
    """How long a fence device took for its answer, and its timeout."""

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=II")

    took_ms: int
    timeout_ms: int


@dataclass(frozen=True, slots=True)
class FenceStates(Structure):
    """What a node knows about the fence devices of the others.

    times: One for each entry. Older releases send none, and ignore them.
    """

    entries: tuple[FenceState, ...] = ()
    times: tuple[FenceTime, ...] = ()

    def write(self, writer: Writer) -> None:
        write_list(writer, self.entries)
        write_list(writer, self.times)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        entries = read_list(reader, FenceState, FenceState.SIZE_MIN)
        return cls(entries, read_list(reader, FenceTime, FenceTime.SIZE) if reader.remaining else ())
