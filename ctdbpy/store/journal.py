# SPDX-License-Identifier: GPL-3.0-or-later
"""A write-ahead journal for the backups of persistent handles: one sync for a commit, not libtdb's eight.

While `.NAME.journal` exists, the TDB file beside it is written without syncs, and a power loss may tear it.
The journal alone can rebuild it. It is a row of frames, each with a u32 length and a u32 CRC-32:

    the first    u64 inode number of the TDB file, and all bytes of that file
    the others   the rec_buffer of a commit

Every other change of the file is preceded by `checkpoint`. libtdb's locks order the writers of both files.

Source: docs/decisions/030.
"""

from __future__ import annotations

import os
import struct
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from ctdbpy.errors import StoreError
from ctdbpy.store import bulk
from ctdbpy.store.disks import sync_path
from ctdbpy.store.tdb import NOSYNC, Tdb

_HEAD: Final = struct.Struct("=II")
_INODE: Final = struct.Struct("=Q")
_DB_ID: Final = struct.Struct("=I")
#: A journal starts again when its commits take this much more room than the TDB file.
SLACK_BYTES: Final = 1 << 20
#: A larger file has no journal, because commits wait while it is copied. It holds some 100,000 handles.
FILE_BYTES_MAX: Final = 128 << 20


class DamagedJournal(StoreError):
    """The journal's copy of the file is damaged."""


def path_of(path: str) -> str:
    """The journal of the TDB file with this path."""
    directory, name = os.path.split(os.path.abspath(path))
    return f"{directory}/.{name}.journal"


def commit(tdb: Tdb, buffer: bytes, db_id: int) -> int:
    """As `bulk.update_records` with `prunes`. The commit is on disk before any reader sees it."""
    if tdb.is_in_memory or tdb.map_size > FILE_BYTES_MAX:
        return bulk.update_records(tdb, buffer, db_id=db_id, prunes=True, prepare=lambda: checkpoint(tdb))
    tdb.set_syncs(False)
    try:
        return bulk.update_records(
            tdb, buffer, db_id=db_id, prunes=True, prepare=lambda: _append(tdb, buffer)
        )
    finally:
        tdb.set_syncs(True)


def checkpoint(tdb: Tdb) -> None:
    """Sync the TDB file and remove its journal, if it has one. No other process may be committing."""
    if not tdb.is_in_memory and os.path.exists(journal := path_of(tdb.path)):
        with _writing(tdb.path):
            os.fsync(tdb.fileno())
            _remove(journal)


def replay(path: str) -> None:
    """Rebuild a TDB file from its journal, if it has one, and remove that. Raises StoreError."""
    journal = path_of(path)
    if not os.path.exists(journal):
        return
    with _writing(path):
        with open(journal, "rb") as file:
            frames = list(_frames(file.read()))
        # An administrator may have deleted or replaced the file.
        if os.path.exists(path):
            if not frames:
                raise DamagedJournal(f"its journal {journal!r} is damaged")
            if frames[0].startswith(_INODE.pack(os.stat(path).st_ino)):
                with _replacing(path, f"{journal}.part", frames[0][_INODE.size :]) as draft:
                    _redo(draft, frames[1:])
        _remove(journal)


def _redo(path: str, buffers: list[bytes]) -> None:
    with Tdb.open(path, flags=NOSYNC, open_flags=os.O_RDWR) as tdb:
        for buffer in buffers:
            bulk.update_records(tdb, buffer, db_id=_DB_ID.unpack_from(buffer)[0], prunes=True)


def _append(tdb: Tdb, buffer: bytes) -> None:
    """Runs within the commit's transaction, whose changes are not in the file yet."""
    journal = path_of(tdb.path)
    with _writing(journal):
        # After a failure a recovery follows, with a checkpoint. So no commit comes behind a torn frame.
        with suppress(FileNotFoundError), open(journal, "r+b") as file:
            if file.seek(0, os.SEEK_END) < 2 * tdb.map_size + SLACK_BYTES:
                file.write(_frame(buffer))
                file.flush()
                os.fdatasync(file)
                return
        # Read by libtdb's descriptor: closing a second one would release this process's locks.
        status = os.fstat(tdb.fileno())
        image = _INODE.pack(status.st_ino) + os.pread(tdb.fileno(), status.st_size, 0)
        with _replacing(journal, f"{journal}.part", _frame(image) + _frame(buffer)):
            pass


def _frame(data: bytes) -> bytes:
    return _HEAD.pack(len(data), zlib.crc32(data)) + data


def _frames(content: bytes) -> Iterator[bytes]:
    """The frames up to a torn one, which was never acknowledged."""
    at = 0
    while at + _HEAD.size <= len(content):
        length, checksum = _HEAD.unpack_from(content, at)
        at += _HEAD.size + length
        data = content[at - length : at]
        if not data or zlib.crc32(data) != checksum:
            return
        yield data


@contextmanager
def _replacing(path: str, draft: str, content: bytes) -> Iterator[str]:
    """Write a draft, which the block may change, and give it the name `path` when it is on disk."""
    try:
        with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            file.write(content)
        yield draft
        sync_path(draft)
        os.rename(draft, path)
    finally:
        with suppress(FileNotFoundError):
            os.unlink(draft)
    sync_path(os.path.dirname(draft))


def _remove(journal: str) -> None:
    os.unlink(journal)
    sync_path(os.path.dirname(journal))


@contextmanager
def _writing(path: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StoreError(f"cannot write {path!r}: {error.strerror}") from error
