# SPDX-License-Identifier: GPL-3.0-or-later
"""Kept copies: TDB files of persistent databases that were damaged, or lost against another copy.

They lie beside the databases as `NAME.PNN.REASON.TIME`. Neither this daemon nor ctdbd attaches a file with
such a name. Dismissing one appends `.dismissed` to it.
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
from ctdbpy.store.tdb import NOSYNC, Tdb

_NAME: Final = re.compile(r"(.+)\.\d+\.(?:diverged|foreign|unknown|corrupted)\.\d{14}\.\d+Z(?:\.dismissed)?")
_DISMISSED: Final = ".dismissed"
_CHUNK: Final = 1 << 20


def keep_file(tdb: Tdb, stem: str) -> str:
    """Copy the file of a frozen database, and return the new path. Raises StoreError.

    The changes of an open transaction are not in the file yet.
    """
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    with _new_file(tdb, stem) as (draft, path), open(os.open(draft, flags, 0o600), "wb") as file:
        # Read by libtdb's descriptor: closing a second one would release this process's locks.
        while chunk := os.pread(tdb.fileno(), _CHUNK, file.tell()):
            file.write(chunk)
    return os.fspath(path)


def keep_records(tdb: Tdb, stem: str, buffer: bytes, db_id: int) -> str:
    """Write a rec_buffer to a new TDB file beside `tdb`, and return its path. Raises StoreError."""
    with (
        _new_file(tdb, stem) as (draft, path),
        Tdb.open(draft, hash_size=tdb.hash_size, flags=NOSYNC) as kept,
    ):
        bulk.push(kept, buffer, db_id=db_id, is_volatile=False, pnn=0)
    return os.fspath(path)


def database_of(path: str | os.PathLike[str]) -> str:
    """The name of the database of which this is a kept copy, "" if the file is not named like one."""
    found = _NAME.fullmatch(Path(path).name)
    return found[1] if found else ""


def kept_copies(directory: Path) -> list[Path]:
    """The kept copies that are not dismissed, sorted. Raises OSError."""
    return [path for path in sorted(directory.iterdir()) if database_of(path) and path.suffix != _DISMISSED]


def dismiss(directory: Path, name: str) -> None:
    """Dismiss the kept copies of a database; "": of all. Raises OSError."""
    for path in kept_copies(directory):
        if name in ("", database_of(path)):
            path.rename(f"{path}{_DISMISSED}")
    _sync(directory)


@contextmanager
def _new_file(tdb: Tdb, stem: str) -> Iterator[tuple[Path, Path]]:
    """A draft to write, and the name that it gets when it is on disk."""
    directory = Path(tdb.path).parent
    path = directory / f"{stem}.{datetime.now(UTC):%Y%m%d%H%M%S.%f}Z"
    draft = directory / f".{stem}.part"
    try:
        draft.unlink(missing_ok=True)
        try:
            yield draft, path
            _sync(draft)
            draft.rename(path)
        finally:
            draft.unlink(missing_ok=True)
        _sync(directory)
    except OSError as error:
        raise StoreError(f"cannot write {os.fspath(path)!r}: {error.strerror}") from error


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
