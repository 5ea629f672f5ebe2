# SPDX-License-Identifier: GPL-3.0-or-later
"""Commit numbers: clients keep one in a record of each persistent database, and each transaction adds one.

Source: docs/reference 7.6.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Final

from ctdbpy.core.ports import RecordLocked
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import Database, State
from ctdbpy.wire.codecs import U64
from ctdbpy.wire.records import REC_BUFFER_HEADER, REC_DATA_HEADER, SEQNUM_KEY, RecordHeader

#: If the record is locked, reading it is retried at this interval, at most this many times: 5 s together.
BUSY_RETRY_S: Final = 0.02
_BUSY_TRIES: Final = 250
#: Of a larger commit only the last records are compared, because the daemon's loop reads them.
_COMPARED_MAX: Final = 1000


def decode_commit_number(stored: bytes | None) -> int:
    """The number in the stored record, 0 if there is none."""
    value = (stored or b"")[RecordHeader.SIZE :]
    return int(U64.unpack(value)) if len(value) == U64.size else 0


def number_after(buffer: bytes) -> int | None:
    """The number that the database has after this commit. None if the commit does not change it."""
    return next(
        (decode_commit_number(data) for key, data in _iter_records(buffer) if key == SEQNUM_KEY), None
    )


def is_number_taken(state: State, database: Database, buffer: bytes) -> bool:
    """True if this node's copy has this commit's number from another transaction. Raises RecordLocked."""
    sent = dict(deque(_iter_records(buffer), maxlen=_COMPARED_MAX))
    stored = state.records.fetch(database.db_id, SEQNUM_KEY)
    if not stored or decode_commit_number(stored) != number_after(buffer):
        return False
    # The header names the client's node. Only that tells two transactions apart that increase one counter.
    if (
        SEQNUM_KEY in sent
        and RecordHeader.unpack(stored).dmaster != RecordHeader.unpack(sent[SEQNUM_KEY]).dmaster
    ):
        return True
    return any(
        (state.records.fetch(database.db_id, key) or b"")[RecordHeader.SIZE :] != data[RecordHeader.SIZE :]
        for key, data in sent.items()
    )


async def read_commit_number(state: State, runner: Runner, database: Database) -> int | None:
    """This node's current number of a database that is not frozen. None if its record stays locked."""
    for _ in range(_BUSY_TRIES):
        if database.db_id not in state.databases:
            return None
        try:
            return decode_commit_number(state.records.fetch(database.db_id, SEQNUM_KEY))
        except RecordLocked:
            await runner.sleep(BUSY_RETRY_S)
    return None


def _iter_records(buffer: bytes) -> Iterator[tuple[bytes, bytes]]:
    """The keys of a commit, each with header and value. Ends at a record that is malformed."""
    if len(buffer) < REC_BUFFER_HEADER.size:
        return
    _db_id, count = REC_BUFFER_HEADER.unpack_from(buffer)
    offset = REC_BUFFER_HEADER.size
    for _ in range(count):
        if offset + REC_DATA_HEADER.size > len(buffer):
            return
        length, _reqid, keylen, datalen = REC_DATA_HEADER.unpack_from(buffer, offset)
        if length < REC_DATA_HEADER.size:
            return
        data_offset = offset + REC_DATA_HEADER.size + keylen
        yield buffer[data_offset - keylen : data_offset], buffer[data_offset : data_offset + datalen]
        offset += length
