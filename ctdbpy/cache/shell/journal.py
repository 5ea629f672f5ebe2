# SPDX-License-Identifier: GPL-3.0-or-later
"""The journal of --write-back on the disk. Content is synced first, then its row; then a program is told."""

from __future__ import annotations

import errno
import os
import sqlite3
import stat
import struct
import time
from contextlib import suppress
from functools import partial
from typing import Any, Final

from ctdbpy.cache.core.model import Attr, File, Name, Row, User, failure
from ctdbpy.cache.shell.loop import Loop
from ctdbpy.cache.shell.store import Descriptor, DiskStore, join_times, split_times
from ctdbpy.errors import ServiceError
from ctdbpy.wire.xdr import XdrReader, opaque, uint

# The log is short and is reused, so that rows can still be changed when the disk is full.
_SETUP: Final = """
PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
PRAGMA wal_autocheckpoint = 50;
CREATE TABLE IF NOT EXISTS owner (source BLOB, mark BLOB);
CREATE TABLE IF NOT EXISTS names (directory BLOB, name BLOB, row BLOB, PRIMARY KEY (directory, name));
CREATE TABLE IF NOT EXISTS conflicts (token BLOB PRIMARY KEY, path BLOB, reason BLOB, copy BLOB, at_s);
"""
_FORMAT: Final = 1
#: Mode, owner, group, size, fileid, times. Then the two serials, `sets_owner`, user and group.
_ATTR, _REST = struct.Struct(">3I2Q6I"), struct.Struct(">2Q3I")


class DiskJournal:
    """See `Journal`. Raises ServiceError, OSError or sqlite3.Error if it cannot be used."""

    def __init__(self, loop: Loop, store: DiskStore, source: bytes) -> None:
        self._loop, self._store, self._directory = loop, store, store.directory / "journal"
        for below in ("", "files", "refused"):
            (self._directory / below).mkdir(0o700, exist_ok=True)
        self._files = Descriptor(self._directory / "files")
        self._sizes = {os.fsencode(each.name): each.stat().st_size for each in os.scandir(self._files)}
        self._bytes = sum(self._sizes.values())
        self._database = sqlite3.connect(self._directory / "journal.db")
        saved = self._database.executescript(_SETUP).execute("SELECT source, mark FROM owner").fetchone()
        owner, mark = saved or (b"", os.urandom(4).hex().encode())
        self.prefix = b".ctdbpy-%s-" % mark
        rows = self._database.execute("SELECT * FROM conflicts ORDER BY rowid")
        #: By token: path, reason, copy and time.
        self.conflicts = {token: rest for token, *rest in rows}
        changes = self.load()
        if owner != source:
            if changes:
                raise ServiceError(
                    f"it has changes for '{os.fsdecode(owner)}'; mount that first, or use another --cache"
                )
            self._commit(("REPLACE INTO owner (rowid, source, mark) VALUES (1, ?, ?)", source, mark))
        for each in (self._directory, *self._directory.parents[:2]):
            os.fsync(Descriptor(each))

    def load(self) -> list[Row]:
        return [_unpack(row[:2], XdrReader(row[2])) for row in self._database.execute("SELECT * FROM names")]

    def save(self, *rows: Row) -> None:
        """Save all rows or none."""
        deletions = [("DELETE FROM names WHERE directory = ? AND name = ?", *row.name) for row in rows]
        insertions = [("INSERT INTO names VALUES (?, ?, ?)", *r.name, _pack(r)) for r in rows if r.serial]
        self._commit(*deletions, *insertions)

    def resize(self, content: bytes, old: int, new: int) -> None:
        more = new - self._sizes.get(content, 0)
        is_full = self._bytes + more > self._store.limit_bytes
        if (more > 0 or not new) and (is_full or not self._store.has_room(more, is_cached=False)):
            raise failure(errno.ENOSPC)
        self._sizes[content], self._bytes = new, self._bytes + more
        for size in (old, new):  # a crash or a failed write may have left bytes behind the end
            os.ftruncate(Descriptor(content, os.O_WRONLY | os.O_CREAT, self._files), size)

    def read(self, content: bytes, offset: int, count: int) -> bytes:
        with suppress(OSError):
            if len(data := os.pread(Descriptor(content, os.O_RDONLY, self._files), count, offset)) == count:
                return data
        raise failure(errno.EIO)

    def write(self, content: bytes, offset: int, data: bytes) -> None:
        Descriptor(content, os.O_WRONLY, self._files).write(offset, data)

    async def sync(self, content: bytes) -> None:
        for each in (Descriptor(content, os.O_RDONLY, self._files), self._files):
            await self._loop.in_thread(partial(os.fsync, each))

    def keep_only(self, contents: set[bytes]) -> int:
        """Remove the other files. Returns how many bytes are left."""
        for content in self._sizes.keys() - contents:
            self._bytes -= self._sizes.pop(content)
            with suppress(OSError):
                os.unlink(content, dir_fd=self._files)
        return self._bytes

    def keep_refused(self, row: Row, code: int) -> None:
        if copy := row.content and bytes(self._directory / "refused" / row.content.decode()):
            with suppress(FileExistsError):
                os.link(row.content, copy, src_dir_fd=self._files)
            os.fsync(Descriptor(self._directory / "refused"))
        reason = "its directory is gone" if code in (errno.ESTALE, errno.ENOENT) else os.strerror(code)
        self.add_conflict(row, f"refused by the main site: {reason}", copy)

    def add_conflict(self, row: Row, reason: str, copy: bytes = b"") -> None:
        values = row.token + copy, row.path, reason.encode(), copy, int(time.time())
        self._commit(("REPLACE INTO conflicts VALUES (?, ?, ?, ?, ?)", *values))
        self.conflicts[values[0]] = list(values[1:])

    def list_conflicts(self, *, clears: bool) -> list[dict[str, Any]]:
        texts = [(at_s, *map(os.fsdecode, rest)) for *rest, at_s in self.conflicts.values()]
        if clears:
            self._commit(("DELETE FROM conflicts",))
            self.conflicts.clear()
        return [dict(zip(("at_s", "path", "reason", "copy"), each, strict=True)) for each in texts]

    def _commit(self, *statements: tuple[Any, ...]) -> None:
        try:
            with self._database:
                for statement, *values in statements:
                    self._database.execute(statement, values)
        except sqlite3.Error as error:
            is_full = error.sqlite_errorcode == sqlite3.SQLITE_FULL
            raise failure(errno.ENOSPC if is_full else errno.EIO) from error


def _pack(row: Row) -> bytes:
    texts = row.path, row.token, row.base.handle, row.sent.handle, row.content
    parts = [uint(_FORMAT), *map(opaque, texts)]
    for a in (row.attr, row.base.attr, row.sent.attr):
        parts.append(_ATTR.pack(stat.S_IMODE(a.mode), a.uid, a.gid, a.size, a.fileid, *split_times(*a[8:])))
    parts.append(_REST.pack(row.serial, row.sent_serial, row.sets_owner, row.who.uid, row.who.gid))
    return b"".join([*parts, *map(uint, row.who.groups)])


def _unpack(name: Name, reader: XdrReader) -> Row:
    def read_attr() -> Attr:
        mode, uid, gid, size, fileid, *times = _ATTR.unpack(reader.read(_ATTR.size))
        return Attr(stat.S_IFREG | mode, 1, uid, gid, 0, size, size, fileid, *join_times(times))

    if reader.uint() != _FORMAT:
        raise ServiceError("a newer release has written its journal")
    path, token, base_handle, sent_handle, content = (reader.opaque() for _ in range(5))
    attr, base, sent = read_attr(), File(base_handle, read_attr()), File(sent_handle, read_attr())
    serial, sent_serial, sets_owner, uid, gid = _REST.unpack(reader.read(_REST.size))
    who = User(uid, gid, tuple(reader.uint() for _ in range(reader.left // 4)))
    return Row(name, path, token, base, content, attr, who, bool(sets_owner), serial, sent, sent_serial)
