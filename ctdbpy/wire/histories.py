# SPDX-License-Identifier: GPL-3.0-or-later
"""The history of a persistent or replicated database, and what a node reports about its copy.

`core.records.ancestry` compares them.

Source: docs/internals/protocol.md, "Own controls and messages"; docs/decisions/024.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import ClassVar, Final, NamedTuple, Self

from ctdbpy.wire.buffers import Reader, Writer, pack_numbers
from ctdbpy.wire.codecs import Numbers, Structure
from ctdbpy.wire.fields import (
    Fields,
    UInt32,
)

#: Flags of an epoch. It began with a restore or a wipe.
REPLACED: Final = 1
#: Its content is known to stem from its commits, not from a file that was changed while no daemon ran.
VERIFIED: Final = 2
#: No commit beyond its content was acknowledged: it was ended by a running node that saw every commit.
SEALED: Final = 4
#: Only on the last epoch: the daemon has shut down with this content.
FINAL: Final = 8
#: Only on the last epoch: each node has begun it with its own copy, because none was known to be sound.
UNDECIDED: Final = 16

_EPOCH: Final = struct.Struct("=QQQI")


@dataclass(frozen=True, slots=True)
class Content(Numbers):
    """What a copy holds: its sequence number, and the digest of its records (0 if it has none)."""

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=QQ")

    number: int = 0
    digest: int = 0


class Epoch(NamedTuple):
    """The time from one recovery, restore or wipe of a database to the next.

    number, digest: the content with which the epoch ended; in the last epoch, with which it began.
    """

    epoch_id: int
    number: int
    digest: int
    flags: int = 0


@dataclass(frozen=True, slots=True)
class History(Structure):
    """The epochs that a copy has passed through, oldest first.

    origin: the database's identity, which is the id of its first epoch; 0 if it is not known.
    width: the most nodes that have shared the database.
    """

    origin: int = 0
    width: int = 0
    epochs: tuple[Epoch, ...] = ()

    @property
    def is_undecided(self) -> bool:
        return bool(self.epochs and self.epochs[-1].flags & UNDECIDED)

    def write(self, writer: Writer) -> None:
        writer.u64(self.origin, "origin").u32(self.width, "width").u32(len(self.epochs), "num")
        writer.raw(b"".join([pack_numbers(_EPOCH, each, "Epoch") for each in self.epochs]))

    @classmethod
    def read(cls, reader: Reader) -> Self:
        origin, width, count = reader.u64("origin"), reader.u32("width"), reader.count(_EPOCH.size, "num")
        packed = reader.take(count * _EPOCH.size, "epochs")
        return cls(origin, width, tuple(map(Epoch._make, _EPOCH.iter_unpack(packed))))


@dataclass(frozen=True, slots=True)
class Copy(Structure):
    """A node's copy of a database.

    is_live: the daemon has run since the last epoch began, so only commits have changed the copy.
    is_complete: it is live, and each commit of that epoch has waited for this node.
    is_unbroken: the node has served without a break. has_served: it has served since its daemon started.
    generation: the last one that the node knows. is_damaged: it is not what its commits have written.
    """

    content: Content = Content()
    history: History = History()
    is_live: bool = False
    is_complete: bool = False
    is_unbroken: bool = False
    has_served: bool = False
    generation: int = 0
    is_damaged: bool = False

    def write(self, writer: Writer) -> None:
        self.content.write(writer)
        self.history.write(writer)
        claims = (self.is_live, self.is_complete, self.is_unbroken, self.has_served, self.is_damaged)
        writer.u32(sum(claim << bit for bit, claim in enumerate(claims)), "flags")
        writer.u32(self.generation, "generation")

    @classmethod
    def read(cls, reader: Reader) -> Self:
        content, history, flags = Content.read(reader), History.read(reader), reader.u32("flags")
        is_live, is_complete, is_unbroken, has_served, is_damaged = (bool(flags >> n & 1) for n in range(5))
        generation = reader.u32("generation")
        return cls(content, history, is_live, is_complete, is_unbroken, has_served, generation, is_damaged)


@dataclass(frozen=True, slots=True)
class DbHistory(Fields):
    """The history that a database has when its open transaction is committed."""

    db_id: UInt32
    history: History
