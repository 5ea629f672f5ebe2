# SPDX-License-Identifier: GPL-3.0-or-later
"""Bulk jobs on one database, and their encoding between the daemon and a worker process.

Request, native byte order:

    u32 length (all of it)   u32 job id   u8 kind   u8 database bits   u16 path length
    u32 libtdb open flags    u32 db_id    u64 inode   u32 chains   path      body

    kind                            body
    TRAVERSE                        u32 reqid   u32 owner   u32 with empty   u32 chunk limit
    PULL                            u32 lmaster   u32 chunk limit   u32 n   n × u32 lmasters
    PUSH, MERGE, both UPDATEs       u32 pnn   u32 n   n × u32 lmasters   rec_buffer
    GATHER                          u32 pnn   u32 with own copy
    SPREAD                          u32 pnn   u32 chunk limit   u32 n   n × u32 lmasters
    DIGEST                          nothing, or a rec_buffer
    KEEP                            file name, NUL, then nothing or a rec_buffer
    VACUUM_SCAN                     u32 pnn   u32 chunk limit
    those of a directory rebuild    u32 pnn   data
    the others                      -

Reply: u32 length, u32 job id, i32 status (an errno), u32 last, data. Partial replies have last = 0. The final
one has last = 1, and carries an error text if status is not 0. Otherwise the data is:

    kind                            partial replies                  final reply
    TRAVERSE, VACUUM_SCAN           back-to-back rec_data            u32 number of records
    PULL, SPREAD                    one rec_buffer each              u32 number of records
    GATHER, MERGE                   -                                u32 number of records added
    PUSH                            -                                u32 number of records, then for each key
                                                                     to schedule for deletion: u32 length, key
    both UPDATEs                    -                                u32 number of records stored; unless it
                                                                     is volatile, u64 change of the digest
    COUNT                           -                                u64 records, u64 records with data
    FREEZE                          -                                `EMPTY_COPY` or nothing
    DIGEST                          -                                u64 sequence number, u64 digest
    KEEP                            -                                path of the new file
    FREELIST_SIZE                   -                                u32 length of the free list
    those of a directory rebuild    -                                see `core.effects.JobKind`
    the others                      -                                -

Status: EEXIST record refused by its rsn, EPROTO malformed buffer, EIO libtdb failed, EINVAL not in this state
(no transaction, not frozen), ECANCELED stopped, EBADMSG a DIGEST has found the file corrupt.
"""

from __future__ import annotations

import os
import socket
import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import ClassVar, Final

from ctdbpy.errors import ProtocolError
from ctdbpy.store.bulk import LMASTER_ANY

_REQUEST: Final = struct.Struct("=IIBBHIIQI")
_REPLY: Final = struct.Struct("=IIiI")
_TRAVERSE: Final = struct.Struct("=IIII")
_PULL: Final = struct.Struct("=III")
_STORE: Final = struct.Struct("=II")
_SCAN: Final = struct.Struct("=II")
_U32: Final = struct.Struct("=I")
_COUNTS: Final = struct.Struct("=QQ")

#: Largest frame, in bytes. Buffers of records are limited by the tunable RecBufferSizeLimit or hold one
#: record, and no record is as long as this.
FRAME_SIZE_MAX: Final = 256 << 20

#: Size of the socket buffers between daemon and worker: room for several buffers of records. With the
#: kernel's 208 KiB, both processes would have to wake up five times for each buffer of records.
SOCKET_BUFFER_BYTES: Final = 4 << 20

NO_OWNER: Final = 0xFFFFFFFF

# The socket module lacks this Linux constant.
_SO_SNDBUFFORCE: Final = 32

_VOLATILE: Final = 1
_FROZEN: Final = 2


class TaskKind(IntEnum):
    """Kinds of jobs for a worker."""

    UPDATE = 1
    TRAVERSE = 2
    FREEZE = 3
    THAW = 4
    BEGIN = 5
    COMMIT = 6
    CANCEL = 7
    WIPE = 8
    PULL = 9
    PUSH = 10
    CHECK = 11
    VACUUM_SCAN = 12
    REPACK = 13
    COUNT = 14
    FORGET = 15
    STOP = 16
    GATHER = 18
    MERGE = 19
    SPREAD = 20
    HANDLES_UPDATE = 21
    FREELIST_SIZE = 22
    DIGEST = 23
    KEEP = 24
    SCAN_COPIES = 25
    LEARN_RANGES = 26
    NEXT_REPORTS = 27
    ADD_REPORT = 28
    NEXT_ORPHANS = 29
    READ_COPIES = 30
    ADD_ORPHANS = 31
    STORE_DIRECTORY = 32

    @property
    def is_of_directory(self) -> bool:
        return TaskKind.SCAN_COPIES <= self <= TaskKind.STORE_DIRECTORY


@dataclass(frozen=True, slots=True)
class JobDatabase:
    """The database that a job works on, with the flags of the daemon's handle.

    is_frozen: a waiter process holds the locks of all chains, so the worker takes none. It is not needed if
    the worker itself did FREEZE. inode, hash_size: those of the daemon's file; 0 if they are not checked.
    """

    path: str
    tdb_flags: int
    db_id: int
    is_volatile: bool
    is_frozen: bool = False
    inode: int = 0
    hash_size: int = 0


@dataclass(frozen=True, slots=True)
class Traverse:
    """Read all records; from a volatile database only those with `owner` as dmaster.

    with_empty: read records without data, too.
    """

    kind: ClassVar[TaskKind] = TaskKind.TRAVERSE
    reqid: int
    owner: int = NO_OWNER
    with_empty: bool = False
    limit: int = 131072

    def pack(self) -> bytes:
        return _TRAVERSE.pack(self.reqid, self.owner, self.with_empty, self.limit)


@dataclass(frozen=True, slots=True)
class PullRecords:
    """Read all records for a recovery, or only those that belong to `lmaster` in the map `lmasters`."""

    kind: ClassVar[TaskKind] = TaskKind.PULL
    lmaster: int = LMASTER_ANY
    lmasters: tuple[int, ...] = ()
    limit: int = 1000000

    def pack(self) -> bytes:
        return _PULL.pack(self.lmaster, self.limit, len(self.lmasters)) + _pack_map(self.lmasters)


@dataclass(frozen=True, slots=True)
class _BufferTask:
    """A rec_buffer to be stored on node `pnn`."""

    buffer: bytes
    pnn: int
    lmasters: tuple[int, ...] = ()

    def pack(self) -> bytes:
        return self.head() + self.buffer

    def head(self) -> bytes:
        """The packed fields that precede the buffer."""
        return _STORE.pack(self.pnn, len(self.lmasters)) + _pack_map(self.lmasters)


@dataclass(frozen=True, slots=True)
class PushRecords(_BufferTask):
    """Store a rec_buffer in the transaction of a frozen database, by the rules of recovery."""

    kind: ClassVar[TaskKind] = TaskKind.PUSH


@dataclass(frozen=True, slots=True)
class Update(_BufferTask):
    """Store a rec_buffer by the rules of UPDATE_RECORD: see `bulk.update_records`."""

    kind: ClassVar[TaskKind] = TaskKind.UPDATE


@dataclass(frozen=True, slots=True)
class HandlesUpdate(Update):
    """An update of the backups of persistent handles: see `journal.commit`."""

    kind: ClassVar[TaskKind] = TaskKind.HANDLES_UPDATE


@dataclass(frozen=True, slots=True)
class Gather:
    """Begin to merge the copies of all nodes. with_own: add all records of this node's file first."""

    kind: ClassVar[TaskKind] = TaskKind.GATHER
    pnn: int
    with_own: bool

    def pack(self) -> bytes:
        return _SCAN.pack(self.pnn, self.with_own)


@dataclass(frozen=True, slots=True)
class Merge(_BufferTask):
    """Add a rec_buffer from node `pnn` to the merge that `Gather` began."""

    kind: ClassVar[TaskKind] = TaskKind.MERGE


@dataclass(frozen=True, slots=True)
class Spread:
    """Return the merged records, with `pnn` as dmaster, for the other nodes; store them here, too."""

    kind: ClassVar[TaskKind] = TaskKind.SPREAD
    pnn: int
    lmasters: tuple[int, ...] = ()
    limit: int = 1000000

    def pack(self) -> bytes:
        return _PULL.pack(self.pnn, self.limit, len(self.lmasters)) + _pack_map(self.lmasters)


@dataclass(frozen=True, slots=True)
class VacuumScan:
    """Read the keys and headers of empty records with `pnn` as dmaster."""

    kind: ClassVar[TaskKind] = TaskKind.VACUUM_SCAN
    pnn: int
    limit: int = 131072

    def pack(self) -> bytes:
        return _SCAN.pack(self.pnn, self.limit)


@dataclass(frozen=True, slots=True)
class Digest:
    """Calculate the digest of the database as an open transaction has changed it, or of a rec_buffer."""

    kind: ClassVar[TaskKind] = TaskKind.DIGEST
    buffer: bytes = b""

    def pack(self) -> bytes:
        return self.buffer


@dataclass(frozen=True, slots=True)
class KeepCopy:
    """Save a rec_buffer, or the database as it was before the open transaction (see `kept_copies`)."""

    kind: ClassVar[TaskKind] = TaskKind.KEEP
    stem: str
    buffer: bytes = b""

    def pack(self) -> bytes:
        return os.fsencode(self.stem) + b"\0" + self.buffer

    @classmethod
    def unpack(cls, body: bytes) -> KeepCopy:
        stem, _, buffer = body.partition(b"\0")
        return cls(os.fsdecode(stem), buffer)


@dataclass(frozen=True, slots=True)
class DirectoryTask:
    """A job of a directory rebuild. pnn: the node that has sent the data, or else this one."""

    kind: TaskKind
    pnn: int
    data: bytes = b""

    def pack(self) -> bytes:
        return _U32.pack(self.pnn) + self.data


@dataclass(frozen=True, slots=True)
class SimpleTask:
    """A job without parameters; STOP stops the job with the request's id."""

    kind: TaskKind

    def pack(self) -> bytes:
        return b""


Task = (
    Traverse
    | PullRecords
    | PushRecords
    | Update
    | Gather
    | Merge
    | Spread
    | VacuumScan
    | Digest
    | KeepCopy
    | DirectoryTask
    | SimpleTask
)

_BUFFER_TASKS: Final[dict[TaskKind, type[PushRecords] | type[Update] | type[Merge]]] = {
    each.kind: each for each in (PushRecords, Update, HandlesUpdate, Merge)
}


@dataclass(frozen=True, slots=True)
class JobRequest:
    """A job for a worker."""

    job_id: int
    database: JobDatabase
    task: Task

    def pack(self) -> bytes:
        """The request's bytes."""
        return b"".join(self.pieces())

    def pieces(self) -> tuple[bytes, bytes]:
        """The request's bytes in two pieces, so that a large buffer of records is not copied."""
        path = os.fsencode(self.database.path)
        task = self.task
        body, buffer = (task.head(), task.buffer) if isinstance(task, _BufferTask) else (task.pack(), b"")
        bits = _VOLATILE * self.database.is_volatile | _FROZEN * self.database.is_frozen
        size = _REQUEST.size + len(path) + len(body) + len(buffer)
        head = _REQUEST.pack(
            size,
            self.job_id,
            self.task.kind,
            bits,
            len(path),
            self.database.tdb_flags,
            self.database.db_id,
            self.database.inode,
            self.database.hash_size,
        )
        return head + path + body, buffer


@dataclass(frozen=True, slots=True)
class JobReply:
    """A partial or final reply to a job."""

    job_id: int
    status: int
    is_last: bool
    data: bytes = b""

    def pack(self) -> bytes:
        """The answer's bytes."""
        size = _REPLY.size + len(self.data)
        return _REPLY.pack(size, self.job_id, self.status, self.is_last) + self.data

    @property
    def count(self) -> int:
        """The record count in a final reply. Raises ProtocolError."""
        return int(_unpack(_U32, self.data)[0])

    @property
    def counts(self) -> tuple[int, int]:
        """(records, records with data), of COUNT. Raises ProtocolError."""
        records, with_data = _unpack(_COUNTS, self.data)
        return records, with_data

    @property
    def scheduled(self) -> tuple[bytes, ...]:
        """Keys to be scheduled for deletion, of PUSH. Raises ProtocolError."""
        keys, offset = [], _U32.size
        while offset < len(self.data):
            (size,) = _unpack(_U32, self.data[offset:])
            offset += _U32.size
            if size > len(self.data) - offset:
                raise ProtocolError(
                    f"cannot decode an answer: a key of {size} bytes, {len(self.data) - offset} are left"
                )
            keys.append(self.data[offset : offset + size])
            offset += size
        return tuple(keys)


def enlarge_send_buffer(connection: socket.socket) -> None:
    """Set the size of the socket's send buffer to `SOCKET_BUFFER_BYTES`, or to the system's limit."""
    try:
        connection.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, SOCKET_BUFFER_BYTES)
    except OSError:
        # Without root's privilege, the limit is net.core.wmem_max.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BUFFER_BYTES)


def pack_count(count: int, scheduled: list[bytes] | tuple[bytes, ...] = ()) -> bytes:
    """Pack a final reply with a record count."""
    return _U32.pack(count) + b"".join(_U32.pack(len(key)) + key for key in scheduled)


def pack_counts(records: int, with_data: int) -> bytes:
    """Pack the final reply to COUNT."""
    return _COUNTS.pack(records, with_data)


def pop_request(received: bytearray) -> JobRequest | None:
    """Remove the first request from the buffer; None if it is incomplete. Raises ProtocolError."""
    frame = _pop_frame(received, _REQUEST.size)
    if frame is None:
        return None
    _, job_id, number, bits, path_size, tdb_flags, db_id, inode, hash_size = _REQUEST.unpack_from(frame)
    offset = _REQUEST.size + path_size
    if offset > len(frame):
        raise ProtocolError(f"cannot decode a job: a path of {path_size} bytes does not fit its frame")
    try:
        kind = TaskKind(number)
    except ValueError as error:
        raise ProtocolError(f"cannot decode a job: {error}") from error
    path = os.fsdecode(frame[_REQUEST.size : offset])
    database = JobDatabase(
        path, tdb_flags, db_id, bool(bits & _VOLATILE), bool(bits & _FROZEN), inode, hash_size
    )
    return JobRequest(job_id, database, _unpack_task(kind, frame[offset:]))


def pop_reply(received: bytearray) -> JobReply | None:
    """Remove the first reply from the buffer; None if it is incomplete. Raises ProtocolError."""
    frame = _pop_frame(received, _REPLY.size)
    if frame is None:
        return None
    _, job_id, status, last = _REPLY.unpack_from(frame)
    return JobReply(job_id, status, bool(last), frame[_REPLY.size :])


def _pop_frame(received: bytearray, size_min: int) -> bytes | None:
    if len(received) < _U32.size:
        return None
    (size,) = _U32.unpack_from(received)
    if not size_min <= size <= FRAME_SIZE_MAX:
        raise ProtocolError(
            f"cannot decode a job's frame: its length is {size}, not {size_min} to {FRAME_SIZE_MAX}"
        )
    if len(received) < size:
        return None
    with memoryview(received) as view:
        frame = bytes(view[:size])
    del received[:size]
    return frame


def _unpack_task(kind: TaskKind, body: bytes) -> Task:
    match kind:
        case TaskKind.TRAVERSE:
            reqid, owner, with_empty, limit = _unpack(_TRAVERSE, body)
            return Traverse(reqid, owner, bool(with_empty), limit)
        case TaskKind.PULL:
            lmaster, limit, size = _unpack(_PULL, body)
            lmasters, _ = _unpack_map(body, _PULL.size, size)
            return PullRecords(lmaster, lmasters, limit)
        case TaskKind.PUSH | TaskKind.UPDATE | TaskKind.HANDLES_UPDATE | TaskKind.MERGE:
            pnn, size = _unpack(_STORE, body)
            lmasters, offset = _unpack_map(body, _STORE.size, size)
            return _BUFFER_TASKS[kind](body[offset:], pnn, lmasters)
        case TaskKind.GATHER:
            pnn, with_own = _unpack(_SCAN, body)
            return Gather(pnn, bool(with_own))
        case TaskKind.SPREAD:
            pnn, limit, size = _unpack(_PULL, body)
            lmasters, _ = _unpack_map(body, _PULL.size, size)
            return Spread(pnn, lmasters, limit)
        case TaskKind.VACUUM_SCAN:
            return VacuumScan(*_unpack(_SCAN, body))
        case TaskKind.DIGEST:
            return Digest(body)
        case TaskKind.KEEP:
            return KeepCopy.unpack(body)
        case _ if kind.is_of_directory:
            return DirectoryTask(kind, _unpack(_U32, body)[0], body[_U32.size :])
        case _:
            return SimpleTask(kind)


def _unpack(layout: struct.Struct, data: bytes) -> tuple[int, ...]:
    if len(data) < layout.size:
        raise ProtocolError(f"cannot decode a job: {len(data)} bytes left, {layout.size} needed")
    return layout.unpack_from(data)


def _pack_map(lmasters: tuple[int, ...]) -> bytes:
    return struct.pack(f"={len(lmasters)}I", *lmasters)


def _unpack_map(body: bytes, offset: int, size: int) -> tuple[tuple[int, ...], int]:
    if size > (len(body) - offset) // _U32.size:
        raise ProtocolError(f"cannot decode a job: a map of {size} lmasters, {len(body) - offset} bytes left")
    return struct.unpack_from(f"={size}I", body, offset), offset + size * _U32.size
