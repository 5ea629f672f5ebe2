# SPDX-License-Identifier: GPL-3.0-or-later
"""One attempt to deliver a row of the journal. Source: docs/decisions/021-the-journal-holds-whole-files.md.

A new file is uploaded under a temporary name, and then takes the real one. What it replaces keeps a second
name until it is certain that no other host has changed it. Any call may be the last before an outage or a
crash, and none is retried: the next attempt finds out from the server how far this one got.
"""

from __future__ import annotations

import errno
import stat
from typing import Final

from ctdbpy.cache.core.model import CHUNK, NAME_MAX, File, Name, NewAttr, NewFile, Row, ignoring
from ctdbpy.cache.core.state import State

_WRITERS: Final = 16


def without_group_rights(mode: int) -> int:
    """A safe mode for a copy. The group's bits may be the mask of an ACL, which the copy does not get."""
    return mode & (~0o070 | mode << 3)


class Delivery:
    def __init__(self, state: State, row: Row) -> None:
        self._state, self._source, self._row, self._who = state, state.source, row, row.who
        directory, stem = row.name[0], state.journal.prefix + row.token
        self._new, self._old = (directory, stem + b".new"), (directory, stem + b".old")
        self._journal = state.journal
        #: The server's version has kept the name.
        self.is_conflict = False

    async def clean_up(self) -> None:
        """Remove the temporary names of an earlier attempt."""
        await self._discard(self._new)
        await self._release_old()

    async def remove(self) -> None:
        row = self._row
        if not row.base.handle or not (now := await self._lookup(row.name)).handle:
            return
        if not now.is_same(row.base):
            self.is_conflict = True
            reason = "removed here and changed at the main site, where it stays"
            return self._journal.add_conflict(row, reason)
        with ignoring(errno.ENOENT):
            await self._source.rename(self._who, row.name, self._old)
        await self._release_old()

    async def edit(self, *, was_tried: bool) -> File | None:
        """Write the file in place, so that it keeps its ACL. None if another host has changed it."""
        row, now, equal = self._row, await self._lookup(self._row.name), 0
        is_changed = not now.is_same(row.base)
        if now.handle != row.base.handle or (is_changed and not was_tried):
            return None
        for at in range(0, now.attr.size, CHUNK):
            theirs, ours = (await self._source.read(self._who, now.handle, at, CHUNK))[0], self._read(at)
            if equal == at and ours.startswith(theirs):
                equal += len(theirs)
            elif not is_changed:
                break
            elif not ours.startswith(theirs.rstrip(b"\0")):  # not what an earlier attempt has left
                return None
        # The guard fails if the file has changed since. Other hosts then append behind what this one appends.
        size = row.attr.size if equal == now.attr.size else equal
        await self._source.setattr(self._who, now.handle, NewAttr(size=size, guard_ns=now.attr.ctime_ns))
        return await self._write(
            now.handle, equal, row.attr.mode if row.attr.mode != row.base.attr.mode else None
        )

    async def upload(self) -> File:
        row = self._row
        mode = without_group_rights(row.attr.mode) if row.is_edit else row.attr.mode
        new = NewFile(stat.S_IFREG | 0o600 | (0 if row.sets_owner else mode & 0o777))
        return await self._write((await self._source.create(self._who, self._new, new))[0].handle, 0, mode)

    async def publish(self, sent: File, *, was_tried: bool) -> bool:
        """Give the uploaded file its name, or a name beside it. False if it has to be uploaded again."""
        waiting = await self._lookup(self._new) if was_tried else sent
        if not waiting.handle:
            with ignoring(errno.ESTALE):
                waiting = File(sent.handle, await self._source.getattr(self._who, sent.handle))
            beside = await self._lookup(self._conflict_name(self._state.host_name))
            self.is_conflict = beside.handle == sent.handle
        elif waiting.attr.nlink > 1:
            await self._discard(self._new)
        else:
            await self._take_name(sent)
        await self._release_old()
        return bool(waiting.handle)

    async def _take_name(self, sent: File) -> None:
        row, source, now = self._row, self._source, File()
        no_links = errno.EPERM, errno.EACCES, errno.EOPNOTSUPP
        if row.base.handle:
            with ignoring(errno.ESTALE, errno.ENOENT, errno.EEXIST, *no_links):
                await source.link(self._who, self._old, row.base.handle)
            now = await self._lookup(row.name)
            if now.is_same(row.base):
                await source.rename(self._who, self._new, row.name)
                return
            if not now.handle:
                self._journal.add_conflict(row, "changed here and removed at the main site, where it is back")
        if not now.handle:
            with ignoring(errno.EEXIST):
                with ignoring(*no_links):
                    await source.link(self._who, row.name, sent.handle)  # a rename could replace a file
                    return await self._discard(self._new)
                if not (await self._lookup(row.name)).handle:
                    await source.rename(self._who, self._new, row.name)
                    return
        self.is_conflict = True
        await self._keep_beside(self._new, self._state.host_name, "this computer's")

    async def _release_old(self) -> None:
        """Remove the second name of the replaced file, unless the file was changed at the last moment."""
        if self._row.base.handle and (old := await self._lookup(self._old)).handle:
            if old.is_same(self._row.base) or (stat.S_ISREG(old.attr.mode) and old.attr.nlink > 1):
                await self._discard(self._old)
            else:
                await self._keep_beside(self._old, b"main", "the main site's")

    async def _keep_beside(self, temporary: Name, site: bytes, whose: str) -> None:
        row, name = self._row, self._conflict_name(site)
        path = row.path.removesuffix(row.name[1]) + name[1]
        self._state.journal.add_conflict(row, f"changed at both sites; the copy is {whose} version", path)
        await self._source.rename(self._who, temporary, name)

    def _conflict_name(self, site: bytes) -> Name:
        """`report.odt` becomes `report.conflict-SITE-1a2b3c4d.odt`, so that programs still know its type."""
        directory, name = self._row.name
        dot = name.rfind(b".", max(1, len(name) - 16))
        stem, extension = (name[:dot], name[dot:]) if dot > 0 else (name, b"")
        end = b".conflict-%s-%s%s" % (site, self._row.token[8:], extension)
        if len(stem + end) > NAME_MAX:
            stem = stem[: NAME_MAX - len(end)].decode(errors="ignore").encode()
        return directory, stem + end

    async def _write(self, handle: bytes, offset: int, mode: int | None) -> File:
        row, source, starts = self._row, self._source, iter(range(offset, self._row.attr.size, CHUNK))

        async def write() -> None:
            for at in starts:
                data = self._read(at)
                if data != bytes(CHUNK) or at + CHUNK == row.attr.size:  # holes stay holes
                    await source.write(self._who, handle, at, data)
                    self._state.counters["written_bytes"] += len(data)

        await self._state.runner.gather("upload", (write() for _ in range(_WRITERS)))
        if row.sets_owner:
            with ignoring(errno.EPERM):  # the server maps root to another user
                await source.setattr(self._who, handle, NewAttr(uid=row.attr.uid, gid=row.attr.gid))
        new = NewAttr(mode, atime_ns=row.attr.atime_ns, mtime_ns=row.attr.mtime_ns)
        return File(handle, (await source.setattr(self._who, handle, new))[1]._replace(size=row.attr.size))

    def _read(self, offset: int) -> bytes:
        return self._journal.read(self._row.content, offset, max(0, min(CHUNK, self._row.attr.size - offset)))

    async def _lookup(self, name: Name) -> File:
        return await self._source.lookup(self._who, name)

    async def _discard(self, name: Name) -> None:
        with ignoring(errno.ENOENT):
            await self._source.remove(self._who, name)
