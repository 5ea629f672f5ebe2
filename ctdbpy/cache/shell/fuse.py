# SPDX-License-Identifier: GPL-3.0-or-later
"""Serves the kernel's requests through libfuse. Each `on_` method is the low-level operation of its name."""

from __future__ import annotations

import errno
import fcntl
import itertools
import os
import select
import signal
import stat
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from ctdbpy.cache.core import model, rights
from ctdbpy.cache.core.filesystem import FileSystem
from ctdbpy.cache.core.model import MODIFY, NOW, READ, Attr, NewAttr, NewFile, Range, User, failure
from ctdbpy.cache.core.nodes import Node, OpenFile
from ctdbpy.cache.core.retries import retry
from ctdbpy.cache.core.unseen import Target
from ctdbpy.cache.shell.loop import Loop
from ctdbpy.cache.shell.native import ffi, lib
from ctdbpy.core.procedures import Cancelled, Procedure, Promise
from ctdbpy.errors import ServiceError

#: How long the kernel keeps names and attributes. Telling it to drop a name could deadlock with its requests.
_TTL_S: Final = 0.025
_OPEN_EXEC: Final = 0x20
_WANTED: Final = {os.O_RDONLY: READ, os.O_WRONLY: MODIFY, _OPEN_EXEC: model.EXECUTE}
_OPTIONS: Final = b"-odefault_permissions,allow_other,subtype=ctdbpy-cache,"
_BLOCK: Final = 4096


class Session:
    """Raises ServiceError if it cannot mount."""

    def __init__(self, loop: Loop, fs: FileSystem, mount_point: str, options: str, *, waits: bool) -> None:
        self._loop, self._fs, self._waits, self._ttl_s = loop, fs, waits, min(_TTL_S, fs.state.max_age_s)
        self.ended = Promise[None]()
        self._nodes, self._lookups, self._numbers = {1: fs.root}, dict[int, int](), itertools.count(1)
        self._files: dict[int, OpenFile] = {}
        self._directories: dict[int, list[bytes]] = {}
        self._requests: dict[Any, Procedure[None]] = {}
        self._space: tuple[int, ...] = (0,) * 6
        self._buffer, self._groups = ffi.new("struct fuse_buf *"), ffi.new("gid_t[64]")
        fields = dict(ffi.typeof("struct fuse_lowlevel_ops").fields)
        self._callbacks = {
            op: self._callback(op, fields[op].type) for op in fields if hasattr(self, f"on_{op}")
        }
        self._callbacks["init"] = ffi.callback(fields["init"].type, _negotiate)
        words = ffi.new("char[]", b"ctdbpy-cache"), ffi.new("char[]", _OPTIONS + os.fsencode(options))
        argv = ffi.new("char *[]", [*words, ffi.NULL])
        table = ffi.new("struct fuse_lowlevel_ops *", self._callbacks)
        self._session = lib.fuse_session_new([[2, argv]], table, ffi.sizeof(table[0]), ffi.NULL)
        if not self._session or lib.fuse_session_mount(self._session, os.fsencode(mount_point)):
            raise ServiceError(f"cannot mount at '{mount_point}': is it a directory, and are you root?")
        self._fd = lib.fuse_session_fd(self._session)
        os.set_blocking(self._fd, False)
        loop.watch(self._fd, select.POLLIN, self._receive)

    def close(self) -> None:
        self._loop.unwatch(self._fd)
        lib.fuse_session_unmount(self._session)

    def tick(self) -> None:
        """Cancel the requests of killed programs. As on a kernel's NFS mount, other signals do not count."""
        for req in filter(lib.fuse_req_interrupted, self._requests):
            with suppress(OSError):
                status = Path(f"/proc/{lib.fuse_req_ctx(req).pid}/status").read_bytes()
                if not int(status.rpartition(b"SigPnd:")[2].split()[0], 16) >> signal.SIGKILL - 1 & 1:
                    continue
            self._requests[req].cancel()

    async def on_lookup(self, req: Any, parent: Node, name: bytes) -> Any:
        node = await self._fs.names.lookup(parent, name, self._who(req))
        return lib.fuse_reply_entry(req, self._entry(node))

    async def on_forget(self, req: Any, node: Node, count: int) -> int:
        if (left := self._lookups.pop(id(node), 0) - count) > 0:
            self._lookups[id(node)] = left
        else:
            self._nodes.pop(id(node), None)
        return lib.fuse_reply_none(req) or 0

    async def on_getattr(self, req: Any, node: Node, info: Any) -> Any:
        attr = await self._fs.getattr(node, self._who(req))
        if info and node.is_file and info.fh in self._files:  # the kernel names the open file before a read
            self._fs.note_access(self._files[info.fh])
        return lib.fuse_reply_attr(req, [_stat(node, attr)], 0 if node.successor else self._ttl_s)

    async def on_setattr(self, req: Any, node: Node, s: Any, valid: int, info: Any) -> Any:
        # The bits of `valid` have the order of `NewAttr`. Two more say that a time is "now".
        times = NOW if valid & 128 else _time_ns(s.st_atim), NOW if valid & 256 else _time_ns(s.st_mtim)
        values = s.st_mode, s.st_uid, s.st_gid, s.st_size, *times
        new = NewAttr(*(value if valid >> bit & 1 else None for bit, value in enumerate(values)))
        epoch = node.current.epoch
        await self._fs.setattr(node, self._who(req), new, Target.DESCRIPTOR if info else Target.PATH)
        if node.current.epoch != epoch and node.is_open:
            # The kernel takes the new mtime, and keeps its pages. It may hold them until it has the reply.
            live = [each for each in (node.current, *node.current.snapshots) if each.is_live]
            self._fs.state.spawn(self._drop_pages(*live))
        return lib.fuse_reply_attr(req, [_stat(node, node.current.attr)], 0)

    async def on_getxattr(self, req: Any, node: Node, name: bytes, size: int) -> Any:
        if not self._fs.state.source.has_acls:
            raise failure(errno.ENOSYS)  # the kernel does not ask again
        if name != b"system.posix_acl_access":
            raise failure(errno.ENODATA if name.startswith(b"system.posix_acl") else errno.EOPNOTSUPP)
        acl = await rights.acl(self._fs.state, node.current, self._who(req))
        if not acl or 0 < size < len(acl):
            raise failure(errno.ERANGE if acl else errno.ENODATA)
        return lib.fuse_reply_buf(req, acl, len(acl)) if size else lib.fuse_reply_xattr(req, len(acl))

    async def on_readlink(self, req: Any, node: Node) -> Any:
        return lib.fuse_reply_readlink(req, await self._fs.names.readlink(node, self._who(req)))

    async def on_mknod(self, req: Any, parent: Node, name: bytes, *new: Any) -> Any:
        node = await self._fs.make(parent, name, self._who(req), NewFile(*new))
        return lib.fuse_reply_entry(req, self._entry(node))

    async def on_mkdir(self, req: Any, parent: Node, name: bytes, mode: int) -> Any:
        return await self.on_mknod(req, parent, name, stat.S_IFDIR | mode)

    async def on_symlink(self, req: Any, target: bytes, parent: int, name: bytes) -> Any:
        return await self.on_mknod(req, self._nodes[parent], name, stat.S_IFLNK | 0o777, 0, target)

    async def on_link(self, req: Any, node: Node, parent: int, name: bytes) -> Any:
        await self._fs.link(node, self._nodes[parent], name, self._who(req))
        return lib.fuse_reply_entry(req, self._entry(node.current, is_fresh=False))

    async def on_unlink(self, req: Any, parent: Node, name: bytes) -> None:
        await self._fs.remove(parent, name, self._who(req))

    on_rmdir = on_unlink

    async def on_rename(
        self, req: Any, parent: Node, name: bytes, to: int, new_name: bytes, flags: int
    ) -> None:
        if flags:  # NFSv3 has no exchange, and no rename that leaves the target alone
            raise failure(errno.EINVAL)
        await self._fs.rename(parent, name, self._nodes[to], new_name, self._who(req))

    async def on_create(self, req: Any, parent: Node, name: bytes, mode: int, info: Any) -> Any:
        try:
            file = await self._fs.create(
                parent, name, self._who(req), mode, is_exclusive=info.flags & os.O_EXCL
            )
        except FileExistsError:  # another host has made it; after ESTALE the kernel looks it up, and opens it
            raise failure(errno.EEXIST if info.flags & os.O_EXCL else errno.ESTALE) from None
        return lib.fuse_reply_create(req, self._entry(file.node), self._opened(file, info))

    async def on_open(self, req: Any, node: Node, info: Any) -> Any:
        wanted = _WANTED.get(info.flags & (os.O_ACCMODE | _OPEN_EXEC), READ | MODIFY)
        truncates = bool(info.flags & os.O_TRUNC)
        file = await self._fs.open(node, self._who(req), wanted | MODIFY * truncates, truncates=truncates)
        if file.may_write:
            for each in node.snapshots:  # from now on, the kernel asks for their attributes before each read
                lib.fuse_lowlevel_notify_inval_inode(self._session, id(each), -1, 0)
        return lib.fuse_reply_open(req, self._opened(file, info))

    async def on_read(self, req: Any, node: Node, size: int, offset: int, info: Any) -> Any:
        node.paged_epoch = node.opened_epoch
        data = await self._fs.read(self._files[info.fh], offset, size)
        return lib.fuse_reply_buf(req, data, len(data))

    async def on_write(self, req: Any, node: Node, data: Any, size: int, offset: int, info: Any) -> Any:
        # The kernel appends at the size that it knows, which another host may have changed.
        appends = info.flags & os.O_APPEND and not info.writepage
        await self._fs.write(self._files[info.fh], None if appends else offset, ffi.unpack(data, size))
        if node.snapshots:  # they are other inodes for the kernel, and may be mapped
            await self._drop_pages(*node.snapshots)
        return lib.fuse_reply_write(req, size)

    async def on_flush(self, _req: Any, _node: Node, info: Any) -> None:
        await self._fs.close(self._files[info.fh], info.lock_owner)

    async def on_fsync(self, _req: Any, _node: Node, _is_data: int, info: Any) -> None:
        await self._fs.fsync(self._files[info.fh])

    async def on_release(self, _req: Any, _node: Node, info: Any) -> None:
        self._fs.state.spawn(self._fs.release(self._files.pop(info.fh)))

    async def on_opendir(self, req: Any, node: Node, info: Any) -> Any:
        await self._fs.listings.open(node, self._who(req))
        info.fh = next(self._numbers)
        return lib.fuse_reply_open(req, info)

    async def on_readdirplus(self, req: Any, parent: Node, size: int, offset: int, info: Any) -> Any:
        if not offset or info.fh not in self._directories:
            if not parent.listed_s or info.fh in self._directories:  # forgotten, or rewound
                await self._fs.listings.open(parent, self._who(req))
            self._directories[info.fh] = [b".", b"..", *{**parent.entries, **parent.pending}]
        names, buffer, used = self._directories[info.fh], ffi.new("char[]", size), 0
        for index in range(offset, len(names)):
            name, entry = names[index], parent.find(names[index]) if index > 1 else None
            if used + lib.fuse_add_direntry_plus(req, ffi.NULL, 0, name, ffi.NULL, 0) > size:
                break
            if not entry:
                param = [{"attr": {"st_ino": parent.attr.fileid, "st_mode": stat.S_IFDIR * (index < 2)}}]
            elif entry.node and not entry.node.is_hidden_as(parent, name):
                param = self._entry(entry.node, is_fresh=self._fs.state.is_current(parent, name))
            else:
                continue
            used += lib.fuse_add_direntry_plus(req, buffer + used, size - used, name, param, index + 1)
        return lib.fuse_reply_buf(req, buffer, used)

    async def on_releasedir(self, _req: Any, _node: Node, info: Any) -> None:
        self._directories.pop(info.fh, None)

    async def on_statfs(self, req: Any, _node: Node) -> Any:
        with self._fs.state.or_stale():  # `df` must not hang
            self._space = await retry(self._fs.state.source.statfs, self._who(req).no_wait)
        blocks = [each // _BLOCK for each in self._space[:3]]
        return lib.fuse_reply_statfs(req, [[*blocks, *self._space[3:], _BLOCK, _BLOCK, model.NAME_MAX]])

    async def on_getlk(self, req: Any, _node: Node, info: Any, lock: Any) -> Any:
        if not (held := await self._fs.lock("test", self._files[info.fh], info.lock_owner, _range(lock))):
            return lib.fuse_reply_lock(req, [[fcntl.F_UNLCK]])
        kind = fcntl.F_WRLCK if held.is_exclusive else fcntl.F_RDLCK
        return lib.fuse_reply_lock(req, [[kind, os.SEEK_SET, held.begin, held.length]])

    async def on_setlk(self, req: Any, node: Node, info: Any, lock: Any, sleeps: int) -> None:
        verb = "unlock" if lock.l_type == fcntl.F_UNLCK else "lock"
        waits = (lambda: not lib.fuse_req_interrupted(req)) if sleeps else None
        if verb == "unlock" and self._files[info.fh].may_write:
            await self._drop_pages(node)
        await self._fs.lock(verb, self._files[info.fh], info.lock_owner, _range(lock), waits)
        if verb == "lock":
            await self._drop_pages(node)

    async def on_flock(self, req: Any, node: Node, info: Any, how: int) -> None:
        kind = {fcntl.LOCK_UN: fcntl.F_UNLCK, fcntl.LOCK_EX: fcntl.F_WRLCK}.get(
            how & ~fcntl.LOCK_NB, fcntl.F_RDLCK
        )
        await self.on_setlk(req, node, info, ffi.new("struct flock *", [kind]), not how & fcntl.LOCK_NB)

    async def _drop_pages(self, *nodes: Node) -> None:
        """This also writes the dirty pages of mappings. It waits for requests that the loop has to serve."""
        for node in nodes:
            drop = partial(lib.fuse_lowlevel_notify_inval_inode, self._session, id(node), 0, 0)
            await self._loop.in_thread(drop)

    def _receive(self, _events: int) -> None:
        if (size := lib.fuse_session_receive_buf(self._session, self._buffer)) > 0:
            lib.fuse_session_process_buf(self._session, self._buffer)
        elif size not in (-errno.EAGAIN, -errno.EINTR):
            self._loop.unwatch(self._fd)
            self.ended.resolve(None)

    def _callback(self, name: str, signature: Any) -> Any:
        """A C function that copies its arguments and starts the method. `on_write` copies its own data."""

        def copier(kind: Any) -> Callable[[Any], Any]:
            if kind.cname.startswith("struct"):
                return lambda pointer: pointer and ffi.new(kind, pointer[0])
            return ffi.string if kind.cname == "char *" and name != "write" else lambda value: value

        def start(req: Any, *args: Any) -> None:
            first, *rest = (copy(each) for copy, each in zip(copiers, args, strict=True))
            work = method(req, self._nodes.get(first, first), *rest)
            self._requests[req] = self._loop.spawn(name, self._serve(req, work))

        method, copiers = getattr(self, f"on_{name}"), list(map(copier, signature.args[1:]))
        return ffi.callback(signature, start)

    async def _serve(self, req: Any, work: Coroutine[Any, Any, object]) -> None:
        try:
            if await work is None:
                lib.fuse_reply_err(req, 0)
        except (OSError, Cancelled) as error:
            lib.fuse_reply_err(req, getattr(error, "errno", errno.EINTR))
        del self._requests[req]

    def _who(self, req: Any) -> User:
        context = lib.fuse_req_ctx(req)
        count = min(max(lib.fuse_req_getgroups(req, 64, self._groups), 0), 64) if context.uid else 0
        groups = tuple(each for each in self._groups[0:count] if each != context.gid)
        return User(context.uid, context.gid, groups, self._waits)

    def _entry(self, node: Node, *, is_fresh: bool = True) -> list[Any]:
        """From now on the kernel knows the node, until it forgets it."""
        self._nodes[id(node)], self._lookups[id(node)] = node, self._lookups.get(id(node), 0) + 1
        return [[id(node), 0, _stat(node, node.attr), self._ttl_s * is_fresh, self._ttl_s * is_fresh]]

    def _opened(self, file: OpenFile, info: Any) -> Any:
        """Each open drops the kernel's outdated pages, until a read shows that it has done so."""
        node = file.node
        info.fh, info.keep_cache = next(self._numbers), node.paged_epoch == node.epoch
        node.opened_epoch = node.epoch
        self._files[info.fh] = file
        if not info.keep_cache:
            lib.fuse_lowlevel_notify_inval_inode(self._session, id(node), -1, 0)  # only the attributes
        return info


def _negotiate(_data: object, connection: Any) -> None:
    connection.want = connection.want & ~lib.FUSE_CAP_READDIRPLUS_AUTO | lib.FUSE_CAP_POSIX_ACL
    connection.max_background = 128


def _stat(node: Node, a: Attr) -> list[Any]:
    return [*a[:6], -(-a.used // 512), node.ino or a.fileid, *(divmod(ns, 10**9) for ns in a[8:]), 128 << 10]


def _range(lock: Any) -> Range:
    return Range.of(lock.l_start, lock.l_len, lock.l_type == fcntl.F_WRLCK)


def _time_ns(time: Any) -> int:
    """NFSv3 has no time before 1970 or after 2106."""
    return int(min(max(time.tv_sec, 0), 2**32 - 1) * 10**9 + time.tv_nsec)
