# SPDX-License-Identifier: GPL-3.0-or-later
"""An NFS server in memory, and the WAN link that makes it a `Source`."""

from __future__ import annotations

import errno
import itertools
import stat
from dataclasses import dataclass, field
from functools import partial

from ctdbpy.cache.core.model import NOW, Attr, File, NewFile, User, failure
from ctdbpy.core.procedures import Promise

OUTAGE_S = 5.0


def patched(old, offset, data):
    return old[:offset].ljust(offset, b"\0") + data + old[offset + len(data) :]


@dataclass
class Inode:
    attr: Attr
    verifier: bytes = b""
    data: bytes = b""
    names: dict = field(default_factory=dict)
    locks: dict = field(default_factory=dict)  # one range for each owner


class Server:
    """Has the methods of `Source`, but answers at once. `changes` lists the fileids for the stream."""

    def __init__(self):
        self.inodes, self.changes, self.refused_uids = {}, [], set()
        self.has_pre_op, self.full_gids, self.is_in_grace = True, set(), False
        self._numbers = itertools.count(1)
        self.root = self._new(User(), NewFile(stat.S_IFDIR | 0o777))

    def files(self, handle=None, prefix=b""):
        """The content of all files, by path."""
        found = {}
        for name, child in self.inodes[handle or self.root.handle].names.items():
            inode, path = self.inodes[child], prefix + name
            found |= self.files(child, path + b"/") if stat.S_ISDIR(inode.attr.mode) else {path: inode.data}
        return found

    def getattr(self, who, handle):
        return self._inode(handle).attr

    def setattr(self, who, handle, new):
        inode, before = self._inode(handle), self._before(handle)
        if new.guard_ns not in (None, inode.attr.ctime_ns):
            raise failure(errno.EAGAIN)
        if new.size is not None:
            inode.data = inode.data[: new.size].ljust(new.size, b"\0")
            self._change(handle, mtime_ns=NOW)
        inode.verifier = b""
        given = {
            key: value for key, value in new._asdict().items() if value is not None and key != "guard_ns"
        }
        return before, self._change(handle, **given)

    def access(self, who, handle):
        return 0 if who.uid in self.refused_uids else 63, self._inode(handle).attr.ctime_ns, None

    def lookup(self, who, name):
        handle = self._inode(name[0]).names.get(name[1])
        return File(handle, self.inodes[handle].attr) if handle else File()

    def readdir(self, who, handle):
        inode = self._inode(handle)
        return {name: self.lookup(who, (handle, name)) for name in inode.names}, inode.attr

    def read(self, who, handle, offset, count):
        inode = self._inode(handle)
        return inode.data[offset : offset + count], inode.attr

    def write(self, who, handle, offset, data):
        if who.gid in self.full_gids:
            raise failure(errno.ENOSPC)
        inode, before = self._inode(handle), self._before(handle)
        inode.data = patched(inode.data, offset, data)
        return before, self._change(handle, size=len(inode.data), mtime_ns=NOW)

    def create(self, who, name, new):
        if not (file := self.lookup(who, name)).handle:
            self._bind(name, self._new(who, new).handle)
        elif not new.verifier or self.inodes[file.handle].verifier != new.verifier:
            raise failure(errno.EEXIST)
        return self.lookup(who, name), self.getattr(who, name[0])

    def link(self, who, name, handle):
        if self.lookup(who, name).handle:
            raise failure(errno.EEXIST)
        return self._bind(name, handle)

    def remove(self, who, name, is_directory=False):
        if self.inodes[self._existing(name)].names:
            raise failure(errno.ENOTEMPTY)
        return self._bind(name, None)

    def rename(self, who, old, new):
        if self._existing(old) != self.lookup(who, new).handle:
            self._bind(new, self._existing(old))
            self._bind(old, None)
        return self.getattr(who, old[0]), self.getattr(who, new[0])

    def lock(self, who, verb, handle, owner, span):
        locks = self._inode(handle).locks
        if self.is_in_grace and verb != "reclaim":
            raise failure(errno.EBUSY)
        others = [r for o, r in locks.items() if o != owner and r.begin < span.end and span.begin < r.end]
        conflict = next((each for each in others if each.is_exclusive or span.is_exclusive), None)
        if verb == "test":
            return conflict
        if verb == "unlock":
            locks.pop(owner, None)
        elif conflict:
            raise failure(errno.EAGAIN)
        else:
            locks[owner] = span
        return None

    def _inode(self, handle):
        if handle not in self.inodes:
            raise failure(errno.ESTALE)
        return self.inodes[handle]

    def _existing(self, name):
        if not (handle := self.lookup(User(), name).handle):
            raise failure(errno.ENOENT)
        return handle

    def _before(self, handle):
        return self.inodes[handle].attr.version if self.has_pre_op else None

    def _new(self, who, new):
        attr = Attr(new.mode, 0, who.uid, who.gid, fileid=next(self._numbers))
        self.inodes[handle := b"%d" % attr.fileid] = Inode(attr, new.verifier)
        return File(handle, attr)

    def _change(self, handle, **new):
        inode, now_ns = self.inodes[handle], next(self._numbers)
        inode.attr = inode.attr._replace(
            ctime_ns=now_ns, **{k: now_ns if v == NOW else v for k, v in new.items()}
        )
        self.changes.append(inode.attr.fileid)
        return inode.attr

    def _bind(self, name, handle):
        names = self._inode(name[0]).names
        if handle:
            self._change(handle, nlink=self._inode(handle).attr.nlink + 1)
        old = names.pop(name[1], None)
        if old and not self._change(old, nlink=self.inodes[old].attr.nlink - 1).nlink:
            del self.inodes[old]
        if handle:
            names[name[1]] = handle
        return self._change(name[0], mtime_ns=NOW)


class Link:
    """Delays, reorders and loses calls. `after_call` runs between a call's effect and its reply."""

    has_acls = False
    #: While this is a list, a cut holds requests back in it, as a paused server does.
    held = None

    def __init__(self, world, name, delay_s):
        self.world, self.delay_s, self.loss, self.cut_s = world, delay_s, 0, None
        self.name, self.calls, self.after_call = name, [], lambda name: None

    def __getattr__(self, name):
        return partial(self._call, name)

    def cut(self):
        self.cut_s = self.cut_s or self.world.now_s

    def restore(self):
        for call in self.held or ():
            call()
        self.cut_s = self.held = None

    def outage_s(self):
        silent_s = self.world.now_s - self.cut_s if self.cut_s else 0
        return silent_s if silent_s > OUTAGE_S else 0

    async def travel(self):
        """Returns whether the packet has arrived."""
        random, was_cut = self.world.random, self.cut_s
        if self.delay_s:
            await self.world.sleep(self.delay_s * random.choice([1, 1, 1, 3]) * random.uniform(0.7, 1.3))
        return not was_cut and not self.cut_s and random.random() >= self.loss

    async def _call(self, name, who, *args):
        if self.outage_s():
            await self._until_restored(who)
        # A call that was sent goes on when its caller is cancelled.
        if reply := await self.world.spawn(name, self._exchange(name, who, args)):
            return reply.result()
        await self._until_restored(who)
        raise failure(errno.ECONNRESET)

    async def _exchange(self, name, who, args):
        if await self.travel():
            reply = self._execute(name, who, args)
            return reply if await self.travel() else None
        if self.held is not None:
            self.held.append(partial(self._execute, name, who, args))
        return None

    def _execute(self, name, who, args):
        reply = Promise()
        try:
            reply.resolve(result := getattr(self.world.server, name)(who, *args))
        except OSError as error:
            reply.fail(result := error)
        self.world.log(self.name, "   ", name, *args, "->", result)
        self.calls.append(name)
        self.after_call(name)
        return reply

    async def _until_restored(self, who):
        while self.cut_s:
            if self.outage_s() and not who.waits:
                raise failure(errno.EHOSTDOWN)
            await self.world.sleep(0.25)
