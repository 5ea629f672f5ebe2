# SPDX-License-Identifier: GPL-3.0-or-later
"""A write-ahead journal for the backups of persistent handles: one sync for a commit, not libtdb's eight.

While `.NAME.journal` exists, the TDB file beside it is written without syncs, and a power loss may tear it.
The journal alone can rebuild it. It is a sequence of frames, each with a u32 length and a u32 CRC-32:

    the first    all bytes of the TDB file
    the others   the rec_buffer of a commit

Any other change of the file needs a `checkpoint` first. libtdb's locks serialize the writers of both files.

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
from ctdbpy.store.disk_errors import sync_path
from ctdbpy.store.tdb import NOSYNC, Tdb

_FRAME_HEADER: Final = struct.Struct("=II")
_DB_ID: Final = struct.Struct("=I")
#: The journal is rewritten when its commits exceed the size of the TDB file by this much.
SLACK_BYTES: Final = 1 << 20
#: Larger files (above about 100,000 handles) get no journal, because commits wait while the file is copied.
FILE_BYTES_MAX: Final = 128 << 20


class DamagedJournal(StoreError):
    """The journal cannot rebuild its file."""


def path_of(path: str) -> str:
    """The journal of the TDB file with this path."""
    directory, name = os.path.split(os.path.abspath(path))
    return f"{directory}/.{name}.journal"


def commit(tdb: Tdb, buffer: bytes, db_id: int) -> int:
    """Store a rec_buffer and delete its empty records. The commit is on disk before any reader sees it."""
    if tdb.is_in_memory or tdb.map_size > FILE_BYTES_MAX:
        return bulk.update_records(
            tdb, buffer, db_id=db_id, deletes_empty=True, prepare=lambda: checkpoint(tdb)
        )
    tdb.set_syncs(False)
    try:
        return bulk.update_records(
            tdb, buffer, db_id=db_id, deletes_empty=True, prepare=lambda: _append(tdb, buffer)
        )
    except StoreError:
        # Later commits must not be appended after a torn frame, or one that libtdb has not stored.
        with suppress(StoreError), tdb.transaction():
            checkpoint(tdb)
        raise
    finally:
        tdb.set_syncs(True)


def checkpoint(tdb: Tdb) -> None:
    """Sync the TDB file and remove its journal, if it has one. No other process may be committing."""
    if not tdb.is_in_memory and os.path.exists(journal := path_of(tdb.path)):
        with _wrap_write_errors(tdb.path):
            os.fsync(tdb.fileno())
            _remove(journal)


def replay(path: str) -> None:
    """Rebuild a TDB file from its journal, if it has one, and remove that. Raises StoreError."""
    journal = path_of(path)
    if not os.path.exists(journal):
        return
    with _wrap_write_errors(path):
        if os.path.exists(path):  # It may have been deleted or renamed.
            with open(journal, "rb") as file:
                _rebuild(path, *_parse_frames(file.read()))
        _remove(journal)


def _rebuild(path: str, image: bytes, *buffers: bytes) -> None:
    """Rebuild the file in place, because the disk may be full. If interrupted, the next start retries."""
    with open(path, "r+b") as file:
        file.write(image)
        file.truncate()
    try:
        with Tdb.open(path, flags=NOSYNC, open_flags=os.O_RDWR) as tdb:
            for buffer in buffers:
                bulk.update_records(tdb, buffer, db_id=_DB_ID.unpack_from(buffer)[0], deletes_empty=True)
    except StoreError as error:
        raise DamagedJournal(f"its journal cannot be replayed: {error}") from error
    sync_path(path)


def _append(tdb: Tdb, buffer: bytes) -> None:
    """Append a commit to the journal. Runs inside its transaction, before the TDB file changes."""
    journal = path_of(tdb.path)
    with _wrap_write_errors(journal):
        with suppress(FileNotFoundError), open(journal, "r+b") as file:
            if file.seek(0, os.SEEK_END) < 2 * tdb.map_size + SLACK_BYTES:
                file.write(_pack_frame(buffer))
                file.flush()
                os.fdatasync(file)
                return
        # Read through libtdb's descriptor: closing a second one would release this process's locks.
        image = os.pread(tdb.fileno(), os.fstat(tdb.fileno()).st_size, 0)
        _replace(journal, _pack_frame(image) + _pack_frame(buffer))


def _pack_frame(data: bytes) -> bytes:
    return _FRAME_HEADER.pack(len(data), zlib.crc32(data)) + data


def _parse_frames(content: bytes) -> list[bytes]:
    """Parse the frames, dropping a torn last one, which was never acknowledged. Raises DamagedJournal."""
    frames, offset = [], 0
    while offset + _FRAME_HEADER.size <= len(content):
        length, checksum = _FRAME_HEADER.unpack_from(content, offset)
        offset += _FRAME_HEADER.size + length
        data = content[offset - length : offset]
        frames.append(data if zlib.crc32(data) == checksum else b"")
    while frames and not frames[-1]:
        frames.pop()
    if not frames or not all(frames):
        raise DamagedJournal("its journal is damaged")
    return frames


def _replace(path: str, content: bytes) -> None:
    temp_path = f"{path}.part"
    try:
        with open(os.open(temp_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            file.write(content)
        sync_path(temp_path)
        os.rename(temp_path, path)
    finally:
        with suppress(FileNotFoundError):
            os.unlink(temp_path)
    sync_path(os.path.dirname(temp_path))


def _remove(journal: str) -> None:
    os.unlink(journal)
    sync_path(os.path.dirname(journal))


@contextmanager
def _wrap_write_errors(path: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StoreError(f"cannot write {path!r}: {error.strerror}") from error
