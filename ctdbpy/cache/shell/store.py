# SPDX-License-Identifier: GPL-3.0-or-later
"""The cache on the disk: a sparse file for each cached file, and a database that says what is in them.

Nothing is synced. Each chunk has a checksum, and one that a power loss has damaged counts as absent.
"""

from __future__ import annotations

import os
import sqlite3
import stat
import struct
import time
from array import array
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Self
from weakref import WeakValueDictionary

from crc32c import crc32c

from ctdbpy.cache.core.model import CHUNK, TYPES, Attr, File, Version
from ctdbpy.cache.shell.loop import Loop
from ctdbpy.errors import ServiceError
from ctdbpy.wire.xdr import XdrReader, opaque

#: The server's answers for files that are not cached any more, once there are many.
_PRUNE_RIGHTS: Final = """
DELETE FROM facts WHERE (SELECT count(*) FROM facts) > 100000 + 2 * (SELECT count(*) FROM files)
    AND substr(name, 1, 7) = CAST('rights ' AS BLOB)
    AND substr(name, 8) NOT IN (SELECT handle FROM files UNION SELECT handle FROM directories)
"""
# An exclusive database needs no file of shared memory, so it can be opened on a full disk.
_SETUP: Final = """
PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
PRAGMA journal_size_limit = 1000000;
CREATE TABLE IF NOT EXISTS facts (name TEXT PRIMARY KEY, value BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS files (id INTEGER PRIMARY KEY AUTOINCREMENT, handle BLOB UNIQUE, size INTEGER,
    mtime INTEGER, ctime INTEGER, sums BLOB, bytes INTEGER DEFAULT 0, used INTEGER);
CREATE INDEX IF NOT EXISTS files_used ON files (used);
CREATE TABLE IF NOT EXISTS pins (handle BLOB PRIMARY KEY, round INTEGER) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS directories (handle BLOB PRIMARY KEY, listing BLOB) WITHOUT ROWID;
"""
#: Type, mode, links, owner, group, device; size, used, fileid; seconds and nanoseconds of three times.
_ATTR: Final = struct.Struct("=7I4x3Q6I")
_FILE_BYTES_MAX: Final = 1 << 40


class Descriptor(int):
    """A file descriptor that is closed with its last reference."""

    def __new__(cls, path: str | bytes | Path, flags: int = os.O_RDONLY, at: int | None = None) -> Self:
        return super().__new__(cls, os.open(path, flags, 0o600, dir_fd=at))

    def __del__(self) -> None:
        os.close(self)

    @property
    def path(self) -> bytes:
        return b"/proc/self/fd/%d" % self

    def write(self, offset: int, data: bytes) -> None:
        if (count := os.pwrite(self, data, offset)) < len(data):
            self.write(offset + count, data[count:])


class DiskContent:
    """See `Content`. It gets a row and a file with its first chunk."""

    def __init__(self, store: DiskStore, handle: bytes, version: Version) -> None:
        self._store, self.handle, self.version, self.id = store, handle, version, 0
        self.file: Descriptor | None = None
        self.sums = array("I")  # 0 for an absent chunk

    def has(self, index: int) -> bool:
        return index < len(self.sums) and bool(self.sums[index])

    def get(self, index: int) -> bytes | None:
        if self.file and self.has(index):
            with suppress(OSError):
                count = min(CHUNK, self.version[0] - index * CHUNK)
                data = os.pread(self.file, count, index * CHUNK)
                if len(data) == count and _checksum(data) == self.sums[index]:
                    return data
            self.sums[index] = 0
        return None

    def checksums(self) -> bytes:
        count = -(-self.version[0] // CHUNK)
        return self.sums[:count].tobytes() if all(map(self.has, range(count))) else b""

    def put(self, index: int, data: bytes) -> bool:
        store = self._store
        is_wanted = self.version[0] <= _FILE_BYTES_MAX and store.contents.get(self.handle) is self
        if is_wanted and store.has_room(len(data)):
            with suppress(OSError, sqlite3.Error):
                self.id = self.id or store.insert(self.handle)
                self.file = self.file or Descriptor(store.path(self.id), os.O_RDWR | os.O_CREAT | os.O_TRUNC)
                self.file.write(index * CHUNK, data)
                self.sums.frombytes(bytes(4 * max(0, index + 1 - len(self.sums))))
                self.sums[index] = _checksum(data)
                store.measure(self.id, os.fstat(self.file))
                store.unsaved.add(self)
                return True
        return False

    def patch(self, offset: int, data: bytes) -> None:
        """Apply a write. The content matches no version of the server until it is relabelled."""
        size, end = self.version[0], offset + len(data)
        olds = {i: self.get(i) or b"" for i in range(offset // CHUNK, (end - 1) // CHUNK + 1)}
        self.relabel((max(size, end), 0, 0))
        for index, old in olds.items():
            start = index * CHUNK
            part = data[max(0, start - offset) : start + CHUNK - offset]
            new = old[: max(0, offset - start)] + part + old[end - start :]
            is_kept = len(new) == min(CHUNK, self.version[0] - start) and self.put(index, new)
            if not is_kept and self.has(index):
                self.sums[index] = 0

    def relabel(self, version: Version) -> None:
        self.version = version
        if self.id:
            self._store.unsaved.add(self)


class DiskStore:
    """See `Store`. Raises OSError or sqlite3.Error if the directory cannot be used."""

    def __init__(self, loop: Loop, directory: Path, limit_bytes: int, keep_free_percent: float) -> None:
        self._loop, self.directory = loop, directory
        self.limit_bytes, self._keep_free = limit_bytes, keep_free_percent / 100
        self.contents: WeakValueDictionary[bytes, DiskContent] = WeakValueDictionary()
        self.unsaved: set[DiskContent] = set()
        self._disk = Descriptor(directory)  # a cleaner of /var/cache may remove the path
        self._refused_facts: dict[bytes, bytes] = {}  # ACLs must hold on a full disk, too
        self.sizes: dict[int, int] = {}
        self.used_bytes, self.pin_round = 0, time.time_ns()
        try:
            ids = self._connect()
        except sqlite3.OperationalError:
            raise
        except sqlite3.DatabaseError:  # it is damaged, and only copies are lost
            for each in directory.glob("index.db*"):
                each.unlink()
            ids = self._connect()
        for each in directory.glob("data/[0-9a-f][0-9a-f]/*"):
            if each.name in ids:
                self.measure(int(each.name), each.stat())
            else:
                each.unlink()

    def open(self, handle: bytes, version: Version) -> DiskContent:
        if (known := self.contents.get(handle)) and known.version == version:
            return known
        content = DiskContent(self, handle, version)
        rows = self.sql("SELECT id, sums, size, mtime, ctime FROM files WHERE handle = ?", handle)
        for number, sums, *label in rows:
            if not known and label == _label(version):
                with suppress(OSError, ValueError):
                    content.file = Descriptor(self.path(number), os.O_RDWR)
                    content.sums = array("I", sums or b"")
                    content.id = number
                    self.unsaved.add(content)
            if not content.id:
                self._drop(number)
        self.contents[handle] = content
        return content

    def forget(self, handle: bytes) -> None:
        self.contents.pop(handle, None)
        self.sql("DELETE FROM directories WHERE handle = ?", handle)
        for (number,) in self.sql("SELECT id FROM files WHERE handle = ?", handle):
            self._drop(number)

    def has_room(self, count: int, *, is_cached: bool = True) -> bool:
        """True if so many more bytes fit, after evicting what was not used for longest."""

        def fits(spare: int) -> bool:
            disk = os.statvfs(self._disk)
            free = (disk.f_bavail - disk.f_blocks * self._keep_free) * disk.f_frsize
            allowed = self.limit_bytes - self.used_bytes if is_cached else free
            return min(free, allowed) >= count + spare and disk.f_favail >= disk.f_files * self._keep_free

        with suppress(OSError):
            if fits(0):
                return True
            self.save()
            unpinned = "SELECT handle FROM files WHERE handle NOT IN (SELECT handle FROM pins)"
            for (handle,) in self.sql(f"{unpinned} ORDER BY used LIMIT 1000"):
                if fits(self.limit_bytes // 50):
                    break
                if handle not in self.contents:
                    self.forget(handle)
            return fits(0)
        return False

    def listing(self, handle: bytes) -> dict[bytes, File] | None:
        for (packed,) in self.sql("SELECT listing FROM directories WHERE handle = ?", handle):
            reader, files = XdrReader(packed), {}
            with suppress(ServiceError):
                while name := reader.left and reader.opaque():
                    files[name] = File(reader.opaque(), unpack_attr(reader.read(_ATTR.size)))
                return files
        return None

    def set_listing(self, handle: bytes, files: dict[bytes, File]) -> None:
        packed = b"".join(opaque(name) + opaque(f.handle) + pack_attr(f.attr) for name, f in files.items())
        self.sql("DELETE FROM directories WHERE handle = ?", handle)
        if self.has_room(len(packed), is_cached=False):
            self.sql("INSERT INTO directories VALUES (?, ?)", handle, packed)

    def pin(self, handle: bytes) -> None:
        self.sql("REPLACE INTO pins VALUES (?, ?)", handle, self.pin_round)

    def fact(self, name: bytes) -> bytes:
        rows = self.sql("SELECT value FROM facts WHERE name = ?", name)
        return self._refused_facts.get(name, rows[0][0] if rows else b"")

    def set_fact(self, name: bytes, value: bytes) -> None:
        if value != self.fact(name):
            self._refused_facts[name] = value
            with suppress(sqlite3.Error):
                self._database.execute("REPLACE INTO facts VALUES (?, ?)", (name, value))
                del self._refused_facts[name]

    async def sync(self) -> None:
        self.save()
        with suppress(OSError):
            await self._loop.in_thread(lambda: os.fsync(Descriptor(self.directory / "index.db-wal")))

    def save(self) -> None:
        while self.unsaved:
            content = self.unsaved.pop()
            chunks = -(-min(content.version[0], _FILE_BYTES_MAX) // CHUNK)
            sums = content.sums.tobytes().ljust(4 * chunks, b"\0")
            values = *_label(content.version), sums, int(time.time()), content.id
            self.sql("UPDATE files SET size=?, mtime=?, ctime=?, sums=?, used=? WHERE id = ?", *values)

    def sql(self, statement: str, *values: object) -> list[Any]:
        with suppress(sqlite3.Error):
            return self._database.execute(statement, values).fetchall()
        return []

    def insert(self, handle: bytes) -> int:
        number = self._database.execute("REPLACE INTO files (handle) VALUES (?)", [handle]).lastrowid or 0
        self.path(number).parent.mkdir(parents=True, exist_ok=True)
        return number

    def path(self, number: int) -> Path:
        return self.directory / f"data/{number & 255:02x}/{number}"

    def measure(self, number: int, file: os.stat_result) -> None:
        size = min(file.st_size, file.st_blocks * 512)
        self.used_bytes, self.sizes[number] = self.used_bytes + size - self.sizes.get(number, 0), size

    def _drop(self, number: int) -> None:
        self.sql("DELETE FROM files WHERE id = ?", number)
        self.used_bytes -= self.sizes.pop(number, 0)
        with suppress(OSError):
            self.path(number).unlink()

    def _connect(self) -> set[str]:
        (path := self.directory / "index.db").touch(0o600)  # it has the names in private directories
        self._database = sqlite3.connect(path, isolation_level=None)
        self._database.executescript(_SETUP)
        with suppress(sqlite3.OperationalError):  # the disk is full
            self._database.execute(_PRUNE_RIGHTS)
        return {str(number) for (number,) in self._database.execute("SELECT id FROM files")}


def pack_attr(a: Attr) -> bytes:
    kind, device = TYPES.index(stat.S_IFMT(a.mode)), (os.major(a.rdev), os.minor(a.rdev))
    return _ATTR.pack(kind, stat.S_IMODE(a.mode), *a[1:4], *device, *a[5:8], *split_times(*a[8:]))


def unpack_attr(packed: bytes) -> Attr:
    kind, mode, *n = _ATTR.unpack(packed)
    return Attr._make([TYPES[kind % 8] | mode, *n[:3], os.makedev(*n[3:5]), *n[5:8], *join_times(n[8:])])


def split_times(*times_ns: int) -> list[int]:
    return [part % 2**32 for each in times_ns for part in divmod(each, 10**9)]


def join_times(parts: list[int]) -> list[int]:
    return [s * 10**9 + ns for s, ns in zip(parts[::2], parts[1::2], strict=True)]


def _label(version: Version) -> list[int]:
    return [version[0], *struct.unpack(">2q", struct.pack(">4I", *split_times(*version[1:])))]


def _checksum(data: bytes) -> int:
    return crc32c(data) ^ 0xFFFFFFFF or 1
