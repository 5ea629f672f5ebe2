# SPDX-License-Identifier: GPL-3.0-or-later
"""Commit numbers: clients keep one in a record of each persistent database, and each transaction adds one.

Source: docs/reference 7.6.
"""

from __future__ import annotations

import struct
from typing import Final

from ctdbpy.core.ports import Busy
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import Database, State
from ctdbpy.wire.codecs import U64
from ctdbpy.wire.records import SEQNUM_KEY, RecordHeader

#: If the record is locked, reading it is tried again at this interval, at most this many times: 5 s together.
_BUSY_S: Final = 0.02
_BUSY_TRIES: Final = 250
_BUFFER_HEAD: Final = struct.Struct("=II")
_RECORD_HEAD: Final = struct.Struct("=IIII")


def number_in(stored: bytes | None) -> int:
    """The number in the stored record, 0 if there is none."""
    value = (stored or b"")[RecordHeader.SIZE :]
    return int(U64.unpack(value)) if len(value) == U64.size else 0


def number_after(buffer: bytes) -> int | None:
    """The number that the database has after this commit. None if the commit does not change it."""
    if len(buffer) < _BUFFER_HEAD.size:
        return None
    _db_id, count = _BUFFER_HEAD.unpack_from(buffer)
    at = _BUFFER_HEAD.size
    for _ in range(count):
        if at + _RECORD_HEAD.size > len(buffer):
            return None
        length, _reqid, keylen, datalen = _RECORD_HEAD.unpack_from(buffer, at)
        key_at = at + _RECORD_HEAD.size
        if buffer[key_at : key_at + keylen] == SEQNUM_KEY:
            return number_in(buffer[key_at + keylen : key_at + keylen + datalen])
        if length < _RECORD_HEAD.size:
            return None
        at += length
    return None


async def read_number(state: State, runner: Runner, database: Database) -> int | None:
    """This node's present number of a database that is not frozen. None if its record stays locked."""
    for _ in range(_BUSY_TRIES):
        if database.db_id not in state.databases:
            return None
        try:
            return number_in(state.records.fetch(database.db_id, SEQNUM_KEY))
        except Busy:
            await runner.sleep(_BUSY_S)
    return None
