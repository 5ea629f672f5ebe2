# SPDX-License-Identifier: GPL-3.0-or-later
"""A `Store` and a `Journal` in memory."""

from __future__ import annotations

import errno
import zlib

from ctdbpy.cache.core.model import CHUNK, failure
from tests.simulation.cache.server import patched


class Content:
    def __init__(self, store, handle, version):
        self.store, self.handle, self.version, self.chunks = store, handle, version, {}

    def has(self, index):
        return index in self.chunks

    def get(self, index):
        if len(self.chunks.get(index, b"")) != min(CHUNK, self.version[0] - index * CHUNK):
            self.chunks.pop(index, None)
        return self.chunks.get(index)

    def checksums(self):
        chunks = [self.get(at // CHUNK) for at in range(0, self.version[0], CHUNK)]
        return b" ".join(b"%x" % zlib.crc32(each) for each in chunks) if all(chunks) else b""

    def put(self, index, data):
        if fits := not self.store.is_full and self.store.contents.get(self.handle) is self:
            self.chunks[index] = data
        return fits

    def patch(self, offset, data):
        for index in range(offset // CHUNK, (offset + len(data) - 1) // CHUNK + 1):
            old, at = self.chunks.pop(index, b""), offset - index * CHUNK
            if at <= len(old):
                self.put(index, patched(old, max(0, at), data[max(0, -at) : CHUNK - at]))
        self.version = max(self.version[0], offset + len(data)), 0, 0

    def relabel(self, version):
        self.version = version


class Store:
    def __init__(self):
        self.contents, self.listings, self.facts, self.is_full = {}, {}, {}, False
        self.listing, self.set_fact = self.listings.get, self.facts.__setitem__

    def open(self, handle, version):
        if handle not in self.contents or self.contents[handle].version != version:
            self.contents[handle] = Content(self, handle, version)
        return self.contents[handle]

    def forget(self, handle):
        self.contents.pop(handle, None)
        self.listings.pop(handle, None)

    def has_room(self, count):
        return not self.is_full

    def set_listing(self, handle, files):
        self.listings[handle] = None if self.is_full else files

    def fact(self, name):
        return self.facts.get(name, b"")

    async def sync(self):
        pass


class Journal:
    """`conflicts` has the path and the copy of each report, and `refused` the content that stays here."""

    def __init__(self, world, store, name):
        self.world, self.store, self.prefix = world, store, b".ctdbpy-%s-" % name
        self.rows, self.files, self.synced, self.conflicts, self.refused = {}, {}, {}, [], []

    def lose_power(self):
        self.files = {content: self.synced.get(content, b"") for content in self.files}

    def load(self):
        return list(self.rows.values())

    def save(self, *rows):
        self._need_room(self.world.random.random() < 0.3)  # the database mostly reuses its pages
        self.rows = {row.name: row for row in (self.rows | {r.name: r for r in rows}).values() if row.serial}

    def resize(self, content, old, new):
        self._need_room(new > old or not new)
        self.files[content] = self.files.get(content, b"")[:old].ljust(new, b"\0")

    def read(self, content, offset, count):
        data = self.files[content][offset : offset + count]
        assert len(data) == count, "lost: content of the journal"
        return data

    def write(self, content, offset, data):
        self.files[content] = patched(self.files[content], offset, data)

    async def sync(self, content):
        data = self.files[content]
        await self.world.sleep(self.world.random.choice([0.002, 0.02, 0.2]))
        self.synced[content] = data

    def keep_only(self, contents):
        self.files = {content: data for content, data in self.files.items() if content in contents}
        return sum(map(len, self.files.values()))

    def keep_refused(self, row, code):
        self.refused.append(self.files.get(row.content, b""))
        self.add_conflict(row, errno.errorcode[code])

    def add_conflict(self, row, reason, copy=b""):
        self.world.log("conflict", row.path, reason)
        self.conflicts.append((row.path, copy))

    def _need_room(self, grows):
        if grows and self.store.is_full:
            raise failure(errno.ENOSPC)
