# SPDX-License-Identifier: GPL-3.0-or-later
"""Backup files of one database, in the format of `ctdb backupdb`.

A file has a header, then buffers of records. All numbers are in the byte order of the machine that wrote it.

Source: Samba's ctdb/tools/ctdb.c (db_header) and ctdb_rec_buffer_write.
"""

from __future__ import annotations

import os
import struct
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from ctdbpy.errors import ClientError, ProtocolError
from ctdbpy.host.files.atomic import rename_durably
from ctdbpy.store import bulk
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import RecBuffer

VERSION: Final = 3
#: A file with a higher value in the version field is not a backup at all.
VERSION_MAX: Final = 255
#: Maximum size of a buffer in bytes. Only a buffer with a single record may be larger.
BUFFER_SIZE: Final = 100_000
NAME_SIZE: Final = 64

_HEADER: Final = struct.Struct(f"=QqQQQ{NAME_SIZE}s")
_BUFFER: Final = struct.Struct("=IIQ")
#: A rec_buffer begins with the database's id and its number of records.
_BUFFER_HEAD_SIZE: Final = 8
_COUNT: Final = struct.Struct("=I")


class NoBackup(ClientError):
    """The file is not a backup, or has a version that is not supported."""

    def __init__(self, text: str, version: int) -> None:
        super().__init__(text)
        self.version = version


@dataclass(frozen=True, slots=True)
class Backup:
    """The header of a backup."""

    path: str
    name: str
    flags: DbFlag
    time_s: int
    buffers: int
    records: int


def write_backup(
    path: str,
    name: str,
    flags: DbFlag,
    db_id: int,
    tdb: Tdb,
    on_progress: Callable[[int], None] = lambda _records: None,
) -> Backup:
    """Write the records of an open database file to a backup, and return its header.

    The records of a persistent or replicated database form a consistent snapshot, never half a
    transaction. `on_progress` is called periodically with the number of records written so far.

    The backup is written to a temporary file beside `path`, then renamed. So `path` is never incomplete.
    Raises OSError.
    """
    part = Path(f"{path}.{os.getpid()}.part")
    try:
        descriptor = os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(descriptor, "wb") as file:
            backup = write_backup_to(file, path, name, flags, db_id, tdb, on_progress)
        rename_durably(part, Path(path))
    finally:
        part.unlink(missing_ok=True)
    return backup


def write_backup_to(
    file: IO[bytes],
    path: str,
    name: str,
    flags: DbFlag,
    db_id: int,
    tdb: Tdb,
    on_progress: Callable[[int], None] = lambda _records: None,
) -> Backup:
    """Like `write_backup`, but into an open file, from its beginning. `path` is only stored in the result.

    Raises OSError.
    """
    file.write(bytes(_HEADER.size))
    buffers, records = _write_records(file, flags, db_id, tdb, on_progress)
    backup = Backup(path, name, flags, int(time.time()), buffers, records)
    file.seek(0)
    encoded = name.encode("utf-8", "surrogateescape")[: NAME_SIZE - 1]
    file.write(_HEADER.pack(VERSION, backup.time_s, int(flags), buffers, records, encoded))
    return backup


def _write_records(
    file: IO[bytes], flags: DbFlag, db_id: int, tdb: Tdb, on_progress: Callable[[int], None]
) -> tuple[int, int]:
    walk = bulk.pull(tdb, db_id=db_id, limit=BUFFER_SIZE)
    if flags & (DbFlag.PERSISTENT | DbFlag.REPLICATED):
        # Read all records at once, so that no commit comes between. Commits do not wait for writes to `file`.
        walk.read_all()
    buffers = total = 0
    for buffer in walk:
        (count,) = _COUNT.unpack_from(buffer, 4)
        file.write(_BUFFER.pack(db_id, count, len(buffer) - _BUFFER_HEAD_SIZE))
        file.write(memoryview(buffer)[_BUFFER_HEAD_SIZE:])
        buffers += 1
        total += count
        on_progress(total)
    return buffers, total


def read_backup(path: str) -> Backup:
    """Read the header of a backup. Raises OSError, NoBackup."""
    with open(path, "rb") as file:
        return _read_header(path, file)


def read_buffers(backup: Backup) -> Iterator[RecBuffer]:
    """Read the records of a backup, buffer by buffer. Raises ClientError if the file is damaged."""
    with open(backup.path, "rb") as file:
        _read_header(backup.path, file)
        left = os.fstat(file.fileno()).st_size - _HEADER.size
        for _ in range(backup.buffers):
            head = file.read(_BUFFER.size)
            if len(head) < _BUFFER.size:
                raise _truncated_error(backup.path)
            db_id, count, length = _BUFFER.unpack(head)
            left -= _BUFFER.size
            if length > left:
                raise _truncated_error(backup.path)
            left -= length
            try:
                yield RecBuffer.unpack(struct.pack("=II", db_id, count) + file.read(length))
            except ProtocolError as error:
                raise ClientError(f"cannot read backup '{backup.path}': it is damaged: {error}") from error


def check_backup(backup: Backup) -> None:
    """Read the whole backup, to find damage before it replaces other records. Raises ClientError."""
    found = sum(len(buffer.records) for buffer in read_buffers(backup))
    if found != backup.records:
        raise ClientError(f"cannot use backup '{backup.path}': it has {found} of {backup.records} records")


def _read_header(path: str, file: IO[bytes]) -> Backup:
    data = file.read(_HEADER.size)
    if len(data) < _HEADER.size:
        version = int.from_bytes(data[:8].ljust(8, b"\0"), "little")
        raise NoBackup(f"cannot read backup '{path}': it has only {len(data)} bytes", version)
    version, time_s, flags, buffers, records, name = _HEADER.unpack(data)
    if version > VERSION_MAX:
        raise NoBackup(f"cannot read backup '{path}': it was not made by 'db backup' or 'backupdb'", version)
    if version != VERSION:
        raise NoBackup(f"cannot read backup '{path}': its version is {version}, not {VERSION}", version)
    text = name.split(b"\0", 1)[0].decode("utf-8", "surrogateescape")
    return Backup(path, text, DbFlag(flags & 0xFF), time_s, buffers, records)


def _truncated_error(path: str) -> ClientError:
    return ClientError(f"cannot read backup '{path}': it ends in the middle of its records")
