# SPDX-License-Identifier: GPL-3.0-or-later
"""Database files, as upstream's daemon keeps them: names, open flags, damaged files, the health database.

Source: docs/reference 5.4 (open flags) and 7.6 (health).
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from enum import Enum
from functools import partial
from pathlib import Path
from typing import Final

from ctdbpy.errors import StoreError
from ctdbpy.store import journal
from ctdbpy.store.chains import are_empty, chain_starts
from ctdbpy.store.disk_errors import describe_disk_error, is_transient, require_space, sync_path
from ctdbpy.store.reserves import is_on_tmpfs
from ctdbpy.store.tdb import (
    CLEAR_IF_FIRST,
    DEFAULT,
    DISALLOW_NESTING,
    INCOMPATIBLE_HASH,
    MUTEX_LOCKING,
    NOSYNC,
    OpenError,
    Tdb,
    robust_mutexes_supported,
)
from ctdbpy.wire.constants import HANDLE_BACKUP_SUFFIX

#: Hash chains of a new file: upstream's tunable DatabaseHashSize.
HASH_SIZE: Final = 100001
#: These volatile databases have a record for each client or named lock, and not for each open file. A chain
#: costs 44 bytes of locked memory, and each recovery locks it. So by default they get fewer chains.
_SMALL_VOLATILE: Final = (
    "g_lock.tdb",
    "smbXsrv_client_global.tdb",
    "smbXsrv_session_global.tdb",
    "smbXsrv_tcon_global.tdb",
    "smbXsrv_version_global.tdb",
)
_SMALL_HASH_SIZE: Final = 10007
#: A hash table below 100 KiB needs a far larger reserve, which on a tmpfs costs more memory than it saves.
_SMALL_HASH_SIZE_ON_TMPFS: Final = 26003
#: The most hash chains of persistent databases, by the ends of their names.
_HASH_SIZES_MAX: Final = {
    # libtdb copies the whole hash table for each transaction; an open of a persistent handle takes five.
    HANDLE_BACKUP_SUFFIX: 10007,
    # Without winbindd, smbd walks all chains at each open of a file. An unclustered Samba has this size, too.
    "group_mapping.tdb": 131,
}

# errno of an OpenError if the file is not a TDB, or has another version or hash function.
_BAD_CONTENT: Final = (0, errno.EIO, errno.EINVAL)

_READ_BYTES: Final = 1 << 16
HEALTH_NAME: Final = "persistent_health.tdb"


class CorruptDatabase(StoreError):
    """The file of a persistent database is damaged. It has been renamed.

    Attributes:
        name: name of the database.
        reason: libtdb's message.
        moved_to: new path of the file.
    """

    def __init__(self, name: str, path: str, reason: str, moved_to: str) -> None:
        super().__init__(
            f"cannot use database {name!r}: {path!r} is corrupt ({reason}); it was moved to {moved_to!r}"
        )
        self.name = name
        self.reason = reason
        self.moved_to = moved_to


class DatabaseInUse(StoreError):
    """Another process keeps the old records of a volatile database."""


class DatabaseKind(Enum):
    """Kinds of databases: where their records are, and whether they survive a restart.

    Volatile: each record is on the node that uses it; emptied at a start. Persistent: complete on every node,
    kept. Replicated: complete on every node, emptied at a start.
    """

    VOLATILE = "volatile"
    PERSISTENT = "persistent"
    REPLICATED = "replicated"


#: Bytes per hash chain in an empty file: its head offset and its mutex.
_CHAIN_SIZE: Final = 44


def open_flags(kind: DatabaseKind, *, mutexes: bool) -> int:
    """libtdb's flags for every process that opens a database of this kind."""
    match kind:
        case DatabaseKind.PERSISTENT:
            return DEFAULT | DISALLOW_NESTING
        case DatabaseKind.REPLICATED:
            return NOSYNC | CLEAR_IF_FIRST | INCOMPATIBLE_HASH | DISALLOW_NESTING
        case DatabaseKind.VOLATILE:
            flags = NOSYNC | CLEAR_IF_FIRST | INCOMPATIBLE_HASH | DISALLOW_NESTING
            return flags | MUTEX_LOCKING if mutexes and robust_mutexes_supported() else flags


def file_name(name: str, pnn: int) -> str:
    """Name of a database's file on a node."""
    return f"{name}.{pnn}"


def open_database(
    directory: str | os.PathLike[str],
    name: str,
    pnn: int,
    kind: DatabaseKind,
    *,
    hash_size: int = HASH_SIZE,
    mutexes: bool = True,
    now: datetime | None = None,
) -> Tdb:
    """Open a database's file. Create it if there is none.

    A volatile or replicated database is empty afterwards, because the daemon is the first to open its file.
    now: the timestamp to use when renaming a corrupt file.

    Raises:
        CorruptDatabase: a persistent file is damaged. It has been renamed; the next call creates a new one.
        DatabaseInUse: another process has a volatile file open.
        StoreError: anything else.
    """
    path = Path(directory) / file_name(name, pnn)
    flags = open_flags(kind, mutexes=mutexes)
    if kind is DatabaseKind.PERSISTENT:
        return _open_persistent(path, name, flags, hash_size, now or datetime.now(UTC))
    if name in _SMALL_VOLATILE and hash_size == HASH_SIZE:
        hash_size = _SMALL_HASH_SIZE_ON_TMPFS if is_on_tmpfs(directory) else _SMALL_HASH_SIZE
    require_space(os.fspath(path), hash_size * _CHAIN_SIZE)
    tdb = Tdb.open(path, hash_size=hash_size, flags=flags)
    if not _is_empty(tdb):
        tdb.close()
        raise DatabaseInUse(
            f"cannot start with {os.fspath(path)!r}: it is not empty, so another process has it open;"
            " stop Samba (smbd, winbindd, nmbd) before starting the daemon"
        )
    return tdb


def _is_empty(tdb: Tdb) -> bool:
    # Do not wait for the locks: another process that has the file open may hold one for ever.
    if not tdb.lockall_nonblock():
        return False
    try:
        if are_empty(chain_starts(tdb)):
            return True
        cursor: int | None = 0
        while cursor is not None:
            records, cursor = tdb.traverse_chunk(cursor, 1)
            if records:
                return False
        return True
    finally:
        tdb.unlockall()


def _open_persistent(path: Path, name: str, flags: int, hash_size: int, now: datetime) -> Tdb:
    size_max = next((size for end, size in _HASH_SIZES_MAX.items() if name.endswith(end)), None)
    hash_size = min(hash_size, size_max or hash_size)

    def put_aside(reason: Exception) -> CorruptDatabase:
        _require_room(path, hash_size, str(reason))
        return _rename_corrupt(path, name, str(reason), now)

    try:
        journal.replay(os.fspath(path))
    except journal.DamagedJournal as error:
        raise put_aside(error) from error
    if path.exists():
        # No O_CREAT: with it, libtdb overwrites a file that it does not recognise.
        try:
            tdb = Tdb.open(path, flags=flags, open_flags=os.O_RDWR)
        except OpenError as error:
            # After any other error (permission, memory, already open) the file stays where it is.
            if error.errno not in _BAD_CONTENT:
                raise
            raise put_aside(error) from error
        try:
            tdb.check()
        except StoreError as error:
            tdb.close()
            if is_transient(error):
                raise
            raise put_aside(error) from error
        if size_max is None or tdb.hash_size <= size_max:
            return tdb
        with tdb:
            _rewrite(tdb, path, size_max)
        return Tdb.open(path, flags=flags, open_flags=os.O_RDWR)
    return _create(path, hash_size, flags)


def _require_room(corrupt: Path, hash_size: int, reason: str) -> None:
    """A corrupt file stays until another can take its place: a start knows a database only by its file."""
    trial = corrupt.with_name(f".{corrupt.name}.new")
    try:
        _create(trial, hash_size, NOSYNC).close()
    except StoreError as error:
        raise StoreError(f"{os.fspath(corrupt)!r} is corrupt ({reason}), and {error}") from error
    with suppress(OSError):
        trial.unlink()


def _create(path: Path, hash_size: int, flags: int) -> Tdb:
    """Create a persistent database's file. Raises StoreError."""
    try:
        return Tdb.open(path, hash_size=hash_size, flags=flags)
    except StoreError as error:
        reason = describe_disk_error(error, os.fspath(path))
        # On a full disk libtdb leaves a part of the file, which the next attempt would take for damaged.
        with suppress(OSError):
            path.unlink()
        raise StoreError(f"cannot make {os.fspath(path)!r}: {reason}") from error


def _rewrite(tdb: Tdb, path: Path, hash_size: int) -> None:
    """Replace a file by a copy with another number of chains. On a full disk, the file stays as it is."""
    temporary = path.with_name(f".{path.name}.new")
    try:
        temporary.unlink(missing_ok=True)
        with Tdb.open(temporary, hash_size=hash_size, flags=NOSYNC) as copy:
            for key, value in tdb.traverse():
                copy.store(key, value)
        status = path.stat()
        os.chown(temporary, status.st_uid, status.st_gid)
        os.chmod(temporary, status.st_mode)
        sync_path(os.fspath(temporary))
        temporary.rename(path)
    except (OSError, StoreError):
        with suppress(OSError):
            temporary.unlink()
        return
    try:
        # Otherwise a power loss could bring back the old file, without the commits that follow.
        sync_path(os.fspath(path.parent))
    except OSError as error:
        raise StoreError(f"cannot sync {os.fspath(path.parent)!r}: {error.strerror}") from error


def _rename_corrupt(path: Path, name: str, reason: str, now: datetime) -> CorruptDatabase:
    moved_to = path.with_name(f"{path.name}.corrupted.{now:%Y%m%d%H%M%S}.0Z")
    try:
        path.rename(moved_to)
    except OSError as error:
        raise StoreError(
            f"cannot move corrupt {os.fspath(path)!r} to {os.fspath(moved_to)!r}: {error.strerror}"
        ) from error
    return CorruptDatabase(name, os.fspath(path), reason, os.fspath(moved_to))


def remove_blank_files(directory: str | os.PathLike[str], pnn: int) -> list[Path]:
    """Remove the database files that have no byte but zeros, and return them. None may be open.

    A power failure leaves such a file of a new database. It had no commit, because libtdb syncs each.
    """
    removed = []
    for _name, path in _files(directory, pnn):
        # A file that cannot be read or removed is reported when the daemon opens it.
        with suppress(OSError):
            if not os.path.exists(journal.path_of(os.fspath(path))) and _is_blank(path):
                path.unlink()
                removed.append(path)
    return removed


def _is_blank(path: Path) -> bool:
    with path.open("rb") as file:
        return not any(chunk.strip(b"\0") for chunk in iter(partial(file.read, _READ_BYTES), b""))


def persistent_files(directory: str | os.PathLike[str], pnn: int) -> dict[str, Path]:
    """Persistent databases of a node by name: the files called `NAME.tdb.<pnn>`, sorted."""
    return {name: path for name, path in _files(directory, pnn) if name.isprintable()}


def unusable_files(directory: str | os.PathLike[str], pnn: int) -> list[Path]:
    """Files named like databases, but with names that no client can attach: not UTF-8, or not printable."""
    return [path for name, path in _files(directory, pnn) if not name.isprintable()]


def _files(directory: str | os.PathLike[str], pnn: int) -> Iterator[tuple[str, Path]]:
    suffix = f".{pnn}"
    for path in sorted(Path(directory).iterdir()):
        name = path.name.removesuffix(suffix)
        if path.name.endswith(suffix) and name.endswith(".tdb") and path.is_file():
            yield name, path


def has_health_database(directory: Path) -> bool:
    """Whether a daemon has ever run with this state directory. Upstream's creates that file, too."""
    return any(directory.glob(f"{HEALTH_NAME}.*"))


class HealthDatabase:
    """Reasons why persistent databases of this node are unhealthy.

    They are in a file of their own, because a damaged database cannot hold them.
    """

    def __init__(self, directory: str | os.PathLike[str], pnn: int) -> None:
        """Open or create the file. A damaged one is replaced by an empty one. Raises StoreError."""
        path = Path(directory) / file_name(HEALTH_NAME, pnn)
        try:
            self._tdb = _open_persistent(path, HEALTH_NAME, DISALLOW_NESTING, 0, datetime.now(UTC))
        except CorruptDatabase:
            self._tdb = _create(path, 0, DISALLOW_NESTING)
        # Most nodes never commit here. A power failure would leave the file blank, and a full disk has no
        # room for a new one. A disk that fails is no reason not to start.
        with suppress(OSError):
            os.fsync(self._tdb.fileno())
            sync_path(os.fspath(directory))

    def reason(self, name: str) -> str | None:
        """Why a database is unhealthy; None when it is healthy."""
        value = self._tdb.fetch(os.fsencode(name))
        return value.decode("utf-8", "replace") if value else None

    def set_unhealthy(self, name: str, reason: str) -> None:
        """Store a reason. It is on disk when this returns."""
        with self._tdb.transaction():
            self._tdb.store(os.fsencode(name), reason.encode(errors="backslashreplace"))

    def set_healthy(self, name: str) -> None:
        """Delete the reason, if there is one."""
        with self._tdb.transaction():
            self._tdb.delete(os.fsencode(name))

    def __iter__(self) -> Iterator[tuple[str, str]]:
        """Each unhealthy database with its reason."""
        for key, value in self._tdb.traverse():
            if value:
                yield key.decode("utf-8", "replace"), value.decode("utf-8", "replace")

    def close(self) -> None:
        """Close the file."""
        self._tdb.close()
