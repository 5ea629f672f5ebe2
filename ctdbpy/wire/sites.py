# SPDX-License-Identifier: GPL-3.0-or-later
"""What the main site and remote nodes tell each other.

Source: docs/internals/protocol.md.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import ClassVar, Final, Self

from ctdbpy.wire.buffers import Reader, Writer
from ctdbpy.wire.codecs import Structure
from ctdbpy.wire.fields import (
    CountedText,
    Fields,
    UInt32,
    UInt64,
)

#: The volatile database with the locks of transactions.
LOCKS: Final = "g_lock.tdb"
_KEY_BYTES: Final = 26


class ReclaimStep(IntEnum):
    """The steps in which the main site takes back the records of lost remote nodes, in their order."""

    SHUT_OUT = 1
    TAKE_BACK = 2
    REPEAT_CALLS = 3


@dataclass(frozen=True, slots=True)
class Reclaim(Fields):
    """The request RECLAIM. step: a `ReclaimStep`."""

    generation: UInt32
    step: UInt32


def transaction_lock_key(db_id: int) -> bytes:
    """The key of the record that a client locks for a transaction on this database."""
    return b"transaction_db_0x%08x\0" % db_id


@dataclass(frozen=True, slots=True)
class CommitNotice(Structure):
    """The sender has stored the commit with this number. The record engine reads `lock_key` by itself."""

    generation: int
    db_id: int
    number: int
    lock_key: bytes

    SIZE: ClassVar[int] = 16 + _KEY_BYTES

    def write(self, writer: Writer) -> None:
        writer.u32(self.generation, "generation").u32(self.db_id, "db_id").u64(self.number, "number")
        writer.raw(self.lock_key)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        numbers = reader.u32("generation"), reader.u32("db_id"), reader.u64("number")
        return cls(*numbers, reader.take(_KEY_BYTES, "lock_key"))


@dataclass(frozen=True, slots=True)
class RemoteCopy(Fields):
    """A remote node's frozen copy of a database.

    number: Of a volatile database, how many records the node has sent. Of others, the last commit.
    """

    db_id: UInt32
    flags: UInt32
    generation: UInt32
    number: UInt64
    name: CountedText

    SIZE_MIN: ClassVar[int] = 24


@dataclass(frozen=True, slots=True)
class RemoteCopies(Fields):
    """The answer to STAND_BY: all databases of a remote node."""

    entries: tuple[RemoteCopy, ...] = ()
