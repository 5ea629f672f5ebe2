# SPDX-License-Identifier: GPL-3.0-or-later
"""An NFSv3 server as the cache's `Source`, through libnfs. Source: RFC 1813."""

from __future__ import annotations

import errno
import os
import socket
import stat
import struct
import zlib
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from operator import attrgetter
from typing import Any, Final, TypeVar

from ctdbpy.cache.core import model
from ctdbpy.cache.core.model import Attr, Change, File, Name, NewAttr, NewFile, Range, User, failure, ignoring
from ctdbpy.cache.core.retries import retry
from ctdbpy.cache.shell.loop import Loop
from ctdbpy.cache.shell.native import ffi, lib
from ctdbpy.cache.shell.rpc import BULK_CONNECTIONS, OUTAGE_S, RpcClient
from ctdbpy.core.procedures import batches
from ctdbpy.errors import ServiceError
from ctdbpy.net.rpc import oncrpc

T = TypeVar("T")

#: Statuses below 32 have Linux's numbers. ERESTART stands for BAD_COOKIE, and EINPROGRESS for JUKEBOX.
_ERRORS = {63: errno.ENAMETOOLONG, 66: errno.ENOTEMPTY, 69: errno.EDQUOT, 70: errno.ESTALE, 71: errno.EREMOTE}
_ERRORS |= {10001: errno.ESTALE, 10002: errno.EAGAIN, 10003: errno.ERESTART, 10004: errno.EOPNOTSUPP}
_ERRORS |= {10007: errno.EOPNOTSUPP, 10008: errno.EINPROGRESS}
_LOCK_ERRORS: Final = {1: errno.EAGAIN, 4: errno.EBUSY, 7: errno.ESTALE}
_LISTING_BYTES: Final = 512 << 10
_MOUNT, _NLM = (oncrpc.MOUNT, 3), (oncrpc.LOCK_MANAGER, 4)


class Nfs:
    def __init__(self, loop: Loop, addresses: list[str], port: int, counters: Counter[str]) -> None:
        self._nfs = RpcClient(loop, addresses, port, (oncrpc.NFS, 3), model.STRIPES + BULK_CONNECTIONS)
        self._loop, self._addresses, self._nfs.counters = loop, addresses, counters
        self._nlm: RpcClient | None = None
        self.outage_s, self.has_acls, self.root = self._nfs.outage_s, True, b""
        self._has_plus, self._read_max, self._write_max = True, 0, 0
        self._fsid: int | None = None

    async def mount(self, path: bytes, port: int) -> bytes:
        """The handle of an exported directory."""

        def decode(data: object) -> bytes:
            _check((result := ffi.cast("mountres3 *", data)).fhs_status)
            handle = result.mountres3_u.mountinfo.fhandle
            return bytes(ffi.unpack(handle.fhandle3_val, handle.fhandle3_len))

        await self._nfs.connected(User())
        if not (port := port or await self._find_port(_MOUNT)):
            if self.root:  # of an earlier mount; the server may be starting, or an outage has just begun
                return self.root
            raise ServiceError("its port mapper names no mount service for TCP; see --mount-port")
        with closing(RpcClient(self._loop, [self._nfs.address], port, _MOUNT)) as client:
            return await retry(client.call, User(), lib.rpc_mount3_mnt_async, path, decode)

    async def getattr(self, who: User, handle: bytes) -> Attr:
        return await self._call(who, "GETATTR", [_handle(handle)], lambda ok: self._attr(ok.obj_attributes))

    async def setattr(self, who: User, handle: bytes, new: NewAttr) -> Change:
        guard = [0] if new.guard_ns is None else [1, [divmod(new.guard_ns, 10**9)]]
        args = [_handle(handle), _sattr(new), guard]
        before, after = await self._call(who, "SETATTR", args, lambda ok: self._change(ok.obj_wcc))
        return (before, after) if after else (None, await self.getattr(who, handle))

    async def access(self, who: User, handle: bytes) -> tuple[int, int, bytes | None]:
        async def getacl() -> Any:
            with ignoring(errno.EOPNOTSUPP, errno.EACCES):
                return await self._call(who, "GETACL", [_handle(handle), 3], _acl) if self.has_acls else None
            self.has_acls &= handle != self.root
            return None

        access = self._call(
            who, "ACCESS", [_handle(handle), 63], lambda ok: (ok.access, self._post(ok.obj_attributes))
        )
        (bits, attr), acl = await self._loop.gather("access", [access, getacl()])
        return bits, (attr or await self.getattr(who, handle)).ctime_ns, acl

    async def lookup(self, who: User, name: Name) -> File:
        with ignoring(errno.ENOENT):
            handle, attr = await self._call(
                who, "LOOKUP", [_name(name)], lambda ok: (_bytes(ok.object), self._post(ok.obj_attributes))
            )
            return File(handle, attr or await self.getattr(who, handle))
        return File()

    async def readdir(self, who: User, handle: bytes) -> tuple[dict[bytes, File], Attr]:
        def decode(ok: Any) -> tuple[bool, int, bytes, Attr | None]:
            entry, cookie = ok.reply.entries, 0
            while entry:
                name, cookie = ffi.string(entry.name), entry.cookie
                if name not in (b"", b".", b"..") and b"/" not in name:
                    files[name] = self._file(entry.name_handle, entry.name_attributes) if is_plus else File()
                entry = entry.nextentry
            if not cookie and not ok.reply.eof:
                raise failure(errno.EIO)
            return ok.reply.eof, cookie, ffi.unpack(ok.cookieverf, 8), self._post(ok.dir_attributes)

        async def look_up(name: bytes) -> None:
            with ignoring(errno.EACCES, errno.ESTALE, errno.EXDEV, errno.EIO):
                files[name] = await self.lookup(who, (handle, name))

        # A server may refuse the cookies of a directory that has changed. Plain READDIR needs fewer calls.
        for is_plus in (self._has_plus, *[False] * 8):
            files, is_end, cookie, verifier, attr = dict[bytes, File](), False, 0, b"", None
            try:
                while not is_end:
                    args = [_handle(handle), cookie, verifier, *[_LISTING_BYTES] * (1 + is_plus)]
                    procedure = "READDIRPLUS" if is_plus else "READDIR"
                    is_end, cookie, verifier, now = await self._call(who, procedure, args, decode)
                    attr = attr or now
            except OSError as error:
                if error.errno not in (errno.EOPNOTSUPP, errno.ERESTART):
                    raise
                self._has_plus &= error.errno != errno.EOPNOTSUPP
                continue
            for names in batches([name for name, file in files.items() if not file.handle], 500):
                await self._loop.gather("lookup", map(look_up, names))
            return files, attr or await self.getattr(who, handle)
        raise failure(errno.EIO)

    async def readlink(self, who: User, handle: bytes) -> bytes:
        return await self._call(who, "READLINK", [_handle(handle)], lambda ok: bytes(ffi.string(ok.data)))

    async def read(self, who: User, handle: bytes, offset: int, count: int) -> tuple[bytes, Attr]:
        args = [_handle(handle), offset, min(count, self._read_max or 4096)]
        data, is_end, attr = await self._call(
            who, "READ", args, lambda ok: (_bytes(ok), ok.eof, self._post(ok.file_attributes)), count
        )
        if not is_end and 0 < len(data) < count:
            rest, attr = await self.read(who, handle, offset + len(data), count - len(data))
            data += rest
        return data, attr or await self.getattr(who, handle)

    async def write(self, who: User, handle: bytes, offset: int, data: bytes) -> Change:
        part = data[: self._write_max or 4096]
        args = [_handle(handle), offset, len(part), lib.FILE_SYNC, [len(part), ffi.from_buffer(part)]]
        count, (before, after) = await self._call(
            who, "WRITE", args, lambda ok: (ok.count, self._change(ok.file_wcc)), len(part)
        )
        if not count:
            raise failure(errno.EIO)
        if count < len(data):
            between, last = await self.write(who, handle, offset + count, data[count:])
            return before if after and between == after.version else None, last
        return (before, after) if after else (None, await self.getattr(who, handle))

    async def create(self, who: User, name: Name, new: NewFile) -> tuple[File, Attr | None]:
        def decode(ok: Any) -> tuple[File, Attr | None]:
            return self._file(ok.obj, ok.obj_attributes), self._post(ok.dir_wcc.after)

        kind, attr = stat.S_IFMT(new.mode), _sattr(NewAttr(new.mode))
        how = [lib.EXCLUSIVE, {"verf": new.verifier}] if new.verifier else [lib.GUARDED, [attr]]
        procedure, what = {
            stat.S_IFREG: ("CREATE", how),
            stat.S_IFDIR: ("MKDIR", attr),
            stat.S_IFLNK: ("SYMLINK", [attr, ffi.new("char[]", new.target)]),
        }.get(kind, ("MKNOD", [model.TYPES.index(kind), [[attr, (os.major(new.rdev), os.minor(new.rdev))]]]))
        file, after = await self._call(who, procedure, [_name(name), what], decode)
        return file if file.handle else await self.lookup(who, name), after

    async def link(self, who: User, name: Name, handle: bytes) -> Attr | None:
        args = [_handle(handle), _name(name)]
        return await self._call(who, "LINK", args, lambda ok: self._post(ok.linkdir_wcc.after))

    async def remove(self, who: User, name: Name, is_directory: bool = False) -> Attr | None:
        procedure = "RMDIR" if is_directory else "REMOVE"
        return await self._call(who, procedure, [_name(name)], lambda ok: self._post(ok.dir_wcc.after))

    async def rename(self, who: User, old: Name, new: Name) -> tuple[Attr | None, Attr | None]:
        def decode(ok: Any) -> tuple[Attr | None, Attr | None]:
            return self._post(ok.fromdir_wcc.after), self._post(ok.todir_wcc.after)

        return await self._call(who, "RENAME", [_name(old), _name(new)], decode)

    async def statfs(self, who: User) -> tuple[int, ...]:
        decode = attrgetter("tbytes", "fbytes", "abytes", "tfiles", "ffiles", "afiles")
        return await self._call(who, "FSSTAT", [_handle(self.root)], decode)

    async def lock(self, who: User, verb: str, handle: bytes, owner: int, span: Range) -> Range | None:
        def decode(data: object) -> Range | None:
            reply = ffi.cast("NLM4_TESTres *", data).reply  # the others end after the status
            if verb == "test" and reply.status == lib.NLM4_DENIED:
                held = reply.nlm4_testreply_u.lock.holder
                return Range.of(held.l_offset, held.l_len, held.exclusive)
            if reply.status:
                raise failure(_LOCK_ERRORS.get(reply.status, errno.ENOLCK))
            return None

        await self._nfs.connected(who)
        if not (self._nlm and self._nlm.is_up):  # a restarted server may have another port
            if not (port := await self._find_port(_NLM)):
                raise failure(errno.EHOSTDOWN if self._nlm else errno.ENOLCK)
            self._nlm = self._nlm or RpcClient(self._loop, [self._nfs.address, *self._addresses], port, _NLM)
            self._nlm.port = port
        host, name = socket.gethostname().encode(), "lock" if verb == "reclaim" else verb
        caller, holder = ffi.new("char[]", host), ffi.new("char[]", b"%d@%s" % (owner, host))
        lock, is_reclaim = [caller, _handle(handle), holder, owner, span.begin, span.length], verb != name
        fields = {"lock": [0, span.is_exclusive, lock, is_reclaim, 1], "test": [span.is_exclusive, lock]}
        args = ffi.new(f"NLM4_{name.upper()}args *", [_handle(b"ctdb"), *fields.get(name, [lock])])
        with ignoring(errno.EACCES, errno.EOPNOTSUPP):
            return await self._nlm.call(who, getattr(lib, f"rpc_nlm4_{name}_async"), args, decode)
        raise failure(errno.ENOLCK)

    async def _find_port(self, program: tuple[int, int]) -> int:
        service = oncrpc.RpcService("", *program)
        with suppress(ServiceError):
            ask = partial(oncrpc.port_of, self._nfs.address, service, "tcp", timeout_s=OUTAGE_S)
            return await self._loop.in_thread(ask)
        return 0

    async def _call(
        self, who: User, name: str, fields: list[Any], decode: Callable[[Any], T], size: int = 0
    ) -> T:
        """`fields` initialise libnfs's structure of arguments, and keep its pointers alive."""

        def decode_ok(data: object) -> T:
            _check((result := ffi.cast(f"{name}3res *", data)).status)
            return decode(getattr(result, f"{name}3res_u").resok)

        if not self._read_max and size >= 0:  # the first call; the mount may have begun during an outage
            root = [_handle(self.root)]
            self._fsid = await self._call(who, "GETATTR", root, lambda ok: ok.obj_attributes.fsid, -1)
            limits = await self._call(who, "FSINFO", root, lambda ok: (ok.rtmax, ok.wtmax), -1)
            self._read_max, self._write_max = limits
        send = getattr(lib, f"rpc_nfs{'acl' if name == 'GETACL' else 3}_{name.lower()}_async")
        while True:
            with ignoring(errno.EINPROGRESS):
                return await self._nfs.call(who, send, ffi.new(f"{name}3args *", fields), decode_ok, size)
            await self._loop.sleep(0.5)

    def _attr(self, a: Any) -> Attr:
        # A fileid is unique only within one file system, and an export may have several.
        fileid = a.fileid if a.fsid == self._fsid else a.fileid ^ zlib.crc32(a.fsid.to_bytes(8)) << 32
        mode, times = model.TYPES[a.type % 8] | a.mode & 0o7777, (_ns(a.atime), _ns(a.mtime), _ns(a.ctime))
        device = os.makedev(a.rdev.specdata1 & 0xFFF, a.rdev.specdata2 & 0xFFFFF)
        return Attr(mode, a.nlink, a.uid, a.gid, device, a.size, a.used, fileid, *times)

    def _post(self, post: Any) -> Attr | None:
        return self._attr(post.post_op_attr_u.attributes) if post.attributes_follow else None

    def _file(self, handle: Any, post: Any) -> File:
        attr = self._post(post)
        return File(_bytes(handle.post_op_fh3_u.handle), attr) if attr and handle.handle_follows else File()

    def _change(self, wcc: Any) -> tuple[Any, Attr | None]:
        old = wcc.before.pre_op_attr_u.attributes
        before = (old.size, _ns(old.mtime), _ns(old.ctime)) if wcc.before.attributes_follow else None
        return before, self._post(wcc.after)


def _check(status: int) -> None:
    if status:
        raise failure(_ERRORS.get(status, status if status < 32 else errno.EIO))


def _handle(handle: bytes) -> list[Any]:
    if not handle:  # of a draft that never reached the server
        raise failure(errno.ESTALE)
    return [[len(handle), ffi.from_buffer(handle)]]


def _name(name: Name) -> list[Any]:
    return [_handle(name[0]), ffi.new("char[]", name[1])]


def _bytes(holder: Any) -> bytes:
    return bytes(ffi.buffer(holder.data.data_val, holder.data.data_len))


def _ns(time: Any) -> int:
    return int(time.seconds * 10**9 + time.nseconds)


def _sattr(new: NewAttr) -> list[Any]:
    numbers = [[0] if each is None else [1, [each]] for each in (new.mode and new.mode & 0o7777, *new[1:4])]
    special: dict[int | None, list[Any]] = {None: [lib.DONT_CHANGE], model.NOW: [lib.SET_TO_SERVER_TIME]}
    return numbers + [special.get(ns, [lib.SET_TO_CLIENT_TIME, [divmod(ns or 0, 10**9)]]) for ns in new[4:6]]


def _acl(ok: Any) -> bytes | None:
    """As in the attribute system.posix_acl_access. NFSACL turns a plain mode into four entries."""
    entries = sorted((each.type, each.id, each.perm) for each in ok.ace.ace_val[0 : ok.ace.ace_len])
    if not entries:
        return None  # NFS-Ganesha also answers so for an ACL that it does not read.
    if len(entries) < 4 or (len(entries) == 4 and entries[1][2] == entries[2][2]):
        return b""
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHI", tag, bits, who) for tag, who, bits in entries)
