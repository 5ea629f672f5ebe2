# SPDX-License-Identifier: GPL-3.0-or-later
"""Messages between the daemon and a waiter process, which waits for locks.

Request, native byte order, one at a time on a stream socket:

    u32 length (all of it)   u32 id   u32 op   u32 libtdb open flags   u32 path length   path   key

Answer, 12 bytes: u32 id, i32 status (0 or -1), i32 errno. The waiter answers CHAIN and LOCKALL when
it has the lock, and holds the lock until RELEASE, which it answers, too. TRY_LOCKALL does not wait,
so a waiter can hold many such locks; RELEASE then names the file. FORGET closes the file, so that it can be
removed.
"""

from __future__ import annotations

import os
import struct
import sys
from enum import IntEnum
from typing import Final, NamedTuple

from ctdbpy.errors import ProtocolError

_REQUEST: Final = struct.Struct("=IIIII")
_ANSWER: Final = struct.Struct("=Iii")

ANSWER_SIZE: Final = _ANSWER.size

#: Largest request, in bytes. No valid key is nearly as long.
REQUEST_SIZE_MAX: Final = 64 << 20


class Op(IntEnum):
    """Requests to a waiter."""

    CHAIN = 1
    LOCKALL = 2
    RELEASE = 3
    FORGET = 4
    TRY_LOCKALL = 5


class WaitRequest(NamedTuple):
    """A request to a waiter. Path and flags are those of the daemon's handle; only CHAIN has a key."""

    id: int
    op: Op
    tdb_flags: int = 0
    path: str = ""
    key: bytes = b""

    def pack(self) -> bytes:
        """The request's bytes."""
        path = os.fsencode(self.path)
        size = _REQUEST.size + len(path) + len(self.key)
        return _REQUEST.pack(size, self.id, self.op, self.tdb_flags, len(path)) + path + self.key


class WaitAnswer(NamedTuple):
    """The answer to a request. If status is -1, errno is the reason."""

    id: int
    status: int
    errno: int = 0

    def pack(self) -> bytes:
        """The answer's 12 bytes."""
        return _ANSWER.pack(self.id, self.status, self.errno)


def pop_request(buffer: bytearray) -> WaitRequest | None:
    """Remove the first request from the buffer; None if it is incomplete. Raises ProtocolError."""
    if len(buffer) < 4:
        return None
    size = int.from_bytes(buffer[:4], sys.byteorder)
    if not _REQUEST.size <= size <= REQUEST_SIZE_MAX:
        raise ProtocolError(
            f"cannot decode a lock request: its length is {size}, not {_REQUEST.size} to {REQUEST_SIZE_MAX}"
        )
    if len(buffer) < size:
        return None
    _, request_id, op, tdb_flags, path_size = _REQUEST.unpack_from(buffer)
    if path_size > size - _REQUEST.size:
        raise ProtocolError(
            f"cannot decode a lock request: a path of {path_size} bytes does not fit its length {size}"
        )
    key_offset = _REQUEST.size + path_size
    try:
        request = WaitRequest(
            request_id,
            Op(op),
            tdb_flags,
            os.fsdecode(bytes(buffer[_REQUEST.size : key_offset])),
            bytes(buffer[key_offset:size]),
        )
    except ValueError as error:
        raise ProtocolError(f"cannot decode a lock request: {error}") from error
    del buffer[:size]
    return request


def pop_answer(buffer: bytearray) -> WaitAnswer | None:
    """Remove the first reply from the buffer; None if it is incomplete."""
    if len(buffer) < ANSWER_SIZE:
        return None
    answer = WaitAnswer(*_ANSWER.unpack_from(buffer))
    del buffer[:ANSWER_SIZE]
    return answer
