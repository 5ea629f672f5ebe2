# SPDX-License-Identifier: GPL-3.0-or-later
"""Kept copies: saved TDB files of persistent databases that were corrupt, or replaced in a recovery.

They are in the database directory, as `NAME.PNN.REASON.TIME`. Neither this daemon nor ctdbd attaches such a
file. When an administrator dismisses one, it gets the suffix `.dismissed`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from ctdbpy.errors import StoreError
from ctdbpy.store import bulk
from ctdbpy.store.disk_errors import sync_path
from ctdbpy.store.tdb import NOSYNC, Tdb

_NAME: Final = re.compile(r"(.+)\.\d+\.(?:diverged|foreign|unknown|corrupted)\.\d{14}\.\d+Z(?:\.dismissed)?")
_DISMISSED: Final = ".dismissed"
_CHUNK: Final = 1 << 20


def keep_file(tdb: Tdb, stem: str) -> str:
    """Copy the file of a frozen database, and return the new path. Raises StoreError.

    The changes of an open transaction are not in the file yet.
    """
    with new_file(path := kept_path(tdb, stem), stem) as temp_path:
        copy_file(tdb, temp_path)
    return path


def copy_file(tdb: Tdb, path: str) -> None:
    """Write the bytes of an open TDB to a new file. Raises OSError."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        # Read through libtdb's descriptor: closing a second one would release this process's locks.
        while chunk := os.pread(tdb.fileno(), _CHUNK, file.tell()):
            file.write(chunk)


def keep_records(tdb: Tdb, stem: str, buffer: bytes, db_id: int) -> str:
    """Write a rec_buffer to a new TDB file beside `tdb`, and return its path. Raises StoreError."""
    with (
        new_file(path := kept_path(tdb, stem), stem) as temp_path,
        Tdb.open(temp_path, hash_size=tdb.hash_size, flags=NOSYNC) as kept,
    ):
        bulk.push(kept, buffer, db_id=db_id, is_volatile=False, pnn=0)
    return path


def database_of(path: str | os.PathLike[str]) -> str:
    """The database name in the file name of a kept copy; "" for any other file."""
    match = _NAME.fullmatch(os.path.basename(path))
    return match[1] if match else ""


def kept_copies(directory: Path) -> list[Path]:
    """The kept copies that are not dismissed, sorted. Raises OSError."""
    return [path for path in sorted(directory.iterdir()) if database_of(path) and path.suffix != _DISMISSED]


def dismiss(directory: Path, name: str) -> None:
    """Dismiss the kept copies of a database, or of all databases if `name` is empty. Raises OSError."""
    for path in kept_copies(directory):
        if name in ("", database_of(path)):
            path.rename(f"{path}{_DISMISSED}")
    sync_path(directory)


def kept_path(tdb: Tdb, stem: str) -> str:
    """The path for a copy of this database that is kept now."""
    return f"{os.path.dirname(os.path.abspath(tdb.path))}/{stem}.{datetime.now(UTC):%Y%m%d%H%M%S.%f}Z"


@contextmanager
def new_file(path: str, stem: str) -> Iterator[str]:
    """Yield a temporary path that is named after `stem`. Afterwards, sync the file and rename it."""
    directory = os.path.dirname(os.path.abspath(path))
    temp_path = f"{directory}/.{stem}.part"
    try:
        Path(temp_path).unlink(missing_ok=True)
        try:
            yield temp_path
            sync_path(temp_path)
            os.rename(temp_path, path)
        finally:
            Path(temp_path).unlink(missing_ok=True)
        sync_path(directory)
    except OSError as error:
        raise StoreError(f"cannot write {path!r}: {error.strerror}") from error
