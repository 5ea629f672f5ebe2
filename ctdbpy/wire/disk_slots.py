# SPDX-License-Identifier: GPL-3.0-or-later
"""The disk heartbeat: what each node writes into its own block of a shared disk.

Node N has block N. Only that node writes it, so that writes never conflict.

Source: docs/internals/protocol.md, "Disk heartbeat".
"""

from __future__ import annotations

import struct
import zlib
from dataclasses import dataclass
from enum import IntFlag
from typing import Final, Self

from ctdbpy.errors import ProtocolError

#: Any disk writes this much as a whole, in sectors of 512 or of 4096 bytes.
BLOCK_BYTES: Final = 4096
#: A cluster has no more nodes than this.
SLOTS: Final = 256
AREA_BYTES: Final = SLOTS * BLOCK_BYTES
#: More requests or answers than these are left out, and come later.
ENTRIES_MAX: Final = 100

MAGIC: Final = b"ctdbpyhb"
VERSION: Final = 1
#: Magic, checksum, version, flags, boot, sequence, pnn, number of requests, number of answers.
_HEAD: Final = struct.Struct("<8sIHHQQIHH")
_REQUEST: Final = struct.Struct("<II")
_ANSWER: Final = struct.Struct("<IIQ")
_CHECKSUM_OFFSET: Final = 8


class SlotFlag(IntFlag):
    """Why a node can no longer write.

    STILL  quiesced: all its databases are frozen, and it has no public address
    GONE   its daemon has exited
    """

    STILL = 1
    GONE = 2


_NO_FLAGS: Final = SlotFlag(0)


@dataclass(frozen=True, slots=True)
class GiveUp:
    """A request to node `target` to self-fence. `number` is new for each request."""

    target: int
    number: int


@dataclass(frozen=True, slots=True)
class GivenUp:
    """The answer to request `number` of the node `asker`, whose slot had this `boot`."""

    asker: int
    number: int
    boot: int


@dataclass(frozen=True, slots=True)
class Slot:
    """One node's block.

    boot: A random number of the process that writes it. sequence: Incremented by each write.
    """

    pnn: int
    boot: int
    sequence: int
    flags: SlotFlag = _NO_FLAGS
    requests: tuple[GiveUp, ...] = ()
    answers: tuple[GivenUp, ...] = ()

    def pack(self) -> bytes:
        """The whole block."""
        requests, answers = self.requests[:ENTRIES_MAX], self.answers[:ENTRIES_MAX]
        counts = len(requests), len(answers)
        head = _HEAD.pack(MAGIC, 0, VERSION, self.flags, self.boot, self.sequence, self.pnn, *counts)
        parts = [_REQUEST.pack(each.target, each.number) for each in requests]
        parts += [_ANSWER.pack(each.asker, each.number, each.boot) for each in answers]
        block = bytearray(head + b"".join(parts)).ljust(BLOCK_BYTES, b"\0")
        struct.pack_into("<I", block, _CHECKSUM_OFFSET, zlib.crc32(block))
        return bytes(block)

    @classmethod
    def unpack(cls, block: bytes) -> Self | None:
        """Read a block. None if no node has written it yet.

        Raises ProtocolError if it is damaged, such as by a torn write, or is something else.
        """
        if len(block) != BLOCK_BYTES or not is_ours(block):
            raise ProtocolError("the block belongs to something else")
        if not any(block):
            return None
        _magic, checksum, version, flags, boot, sequence, pnn, request_count, answers = _HEAD.unpack_from(
            block
        )
        zeroed = block[:_CHECKSUM_OFFSET] + bytes(4) + block[_CHECKSUM_OFFSET + 4 :]
        if zlib.crc32(zeroed) != checksum:
            raise ProtocolError("the checksum is wrong")
        if version != VERSION or request_count > ENTRIES_MAX or answers > ENTRIES_MAX:
            raise ProtocolError(f"version {version} of the disk heartbeat is unknown")
        offset = _HEAD.size
        requests = tuple(
            GiveUp(*_REQUEST.unpack_from(block, offset + i * _REQUEST.size)) for i in range(request_count)
        )
        offset += request_count * _REQUEST.size
        replies = tuple(
            GivenUp(*_ANSWER.unpack_from(block, offset + i * _ANSWER.size)) for i in range(answers)
        )
        return cls(pnn, boot, sequence, SlotFlag(flags), requests, replies)


def is_ours(block: bytes) -> bool:
    """True if the block is empty, or one of a disk heartbeat. A file system's blocks are not."""
    return block.startswith(MAGIC) or not any(block)
