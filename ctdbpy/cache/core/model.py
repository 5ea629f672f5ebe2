# SPDX-License-Identifier: GPL-3.0-or-later
"""The values of the cache, and what it needs from a server and from the local disk."""

from __future__ import annotations

import errno
from stat import S_IFBLK, S_IFCHR, S_IFDIR, S_IFIFO, S_IFLNK, S_IFREG, S_IFSOCK
from typing import Final, NamedTuple, Protocol

#: Content is fetched, checksummed and stored in chunks of this size.
CHUNK: Final = 256 << 10
#: How many connections share a small transfer.
STRIPES: Final = 5
NAME_MAX: Final = 255
_END: Final = 1 << 63
#: The types of files, by their numbers in NFSv3.
TYPES: Final = (0, S_IFREG, S_IFDIR, S_IFBLK, S_IFCHR, S_IFLNK, S_IFSOCK, S_IFIFO)
#: The bits of NFSv3's ACCESS.
READ, SEARCH, MODIFY, EXTEND, EXECUTE = 1, 2, 4, 8, 32
#: As a time in `NewAttr`: the server's clock.
NOW: Final = -1
#: Size, mtime and ctime. A new name, link or owner changes only the last.
Version = tuple[int, int, int]


def failure(code: int) -> OSError:
    """The exception that gives a program this errno."""
    return OSError(code, errno.errorcode[code])


class ignoring:
    """Like `contextlib.suppress`, by errno."""

    def __init__(self, *codes: int) -> None:
        self._codes = codes

    def __enter__(self) -> None: ...

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool:
        return isinstance(error, OSError) and error.errno in self._codes


def stripes(offset: int, count: int, *, is_alone: bool) -> list[tuple[int, int]]:
    """Offset and count of each call. A lone transfer uses all connections, because TCP starts slowly."""
    step = max(3, -(-count // (STRIPES * 4096))) * 4096 if is_alone else count
    return [(at, min(step, offset + count - at)) for at in range(offset, offset + count, step)]


class User(NamedTuple):
    """For whom a call is made. `waits`: during an outage the call waits, and does not get EHOSTDOWN."""

    uid: int = 0
    gid: int = 0
    groups: tuple[int, ...] = ()
    waits: bool = False

    @property
    def no_wait(self) -> User:
        return User(*self[:3])


class Attr(NamedTuple):
    mode: int = 0
    nlink: int = 1
    uid: int = 0
    gid: int = 0
    rdev: int = 0
    size: int = 0
    used: int = 0
    fileid: int = 0
    atime_ns: int = 0
    mtime_ns: int = 0
    ctime_ns: int = 0

    @property
    def version(self) -> Version:
        return self.size, self.mtime_ns, self.ctime_ns

    def has_content_of(self, other: Attr) -> bool:
        return self.version[:2] == other.version[:2]


class NewAttr(NamedTuple):
    """Attributes to set. With `guard_ns`, the call gets EAGAIN unless that is the file's ctime."""

    mode: int | None = None
    uid: int | None = None
    gid: int | None = None
    size: int | None = None
    atime_ns: int | None = None
    mtime_ns: int | None = None
    guard_ns: int | None = None


class NewFile(NamedTuple):
    """A file of any type to create. The server recognises a retry by its `verifier`."""

    mode: int
    rdev: int = 0
    target: bytes = b""
    verifier: bytes = b""


class File(NamedTuple):
    """One version of a file on the server. Without a handle: no file."""

    handle: bytes = b""
    attr: Attr = Attr()

    def is_same(self, other: File) -> bool:
        are_empty = not self.attr.size and not other.attr.size
        return self.handle == other.handle and (are_empty or self.attr.has_content_of(other.attr))


class Range(NamedTuple):
    """The bytes of a lock."""

    begin: int = 0
    end: int = _END
    is_exclusive: bool = False

    @staticmethod
    def of(begin: int, length: int, is_exclusive: bool) -> Range:
        return Range(begin, min(begin + (length or _END), _END), is_exclusive)

    @property
    def length(self) -> int:
        """As in fcntl(2) and NLM, 0 means to the end of the file."""
        return 0 if self.end == _END else self.end - self.begin


#: The handle of a directory, and a name in it.
Name = tuple[bytes, bytes]
#: A file's version before a call, and its attributes afterwards. None if another change may lie in between.
Change = tuple[Version | None, Attr]


class Row(NamedTuple):
    """What the server should have under a name. Without `content`, the name is removed."""

    name: Name
    path: bytes
    token: bytes  # makes the temporary names of one delivery
    base: File  # what this host last saw under the name
    content: bytes = b""  # names a file of the journal, of which `attr.size` bytes count
    attr: Attr = Attr()
    who: User = User()
    sets_owner: bool = False
    serial: int = 0  # grows with each change; 0 if there is nothing to deliver
    sent: File = File()  # uploaded under the temporary name, and perhaps renamed already
    sent_serial: int = 0

    @property
    def is_edit(self) -> bool:
        """True if the row changes an existing file, and does not replace it."""
        return bool(self.base.handle) and self.attr.fileid == self.base.attr.fileid

    @property
    def is_in_place(self) -> bool:
        """True if a delivery changes or removes the server's file, and the row does not record that."""
        return (self.is_edit or not self.content) and not self.sent_serial


class Source(Protocol):
    """The procedures of NFSv3 and NLM. Those that change a directory return its new attributes.

    A call is sent once, and raises ConnectionResetError if its reply is lost. `access` returns the rights,
    the ctime and the POSIX ACL, or None if the server hides that. `lock` gets EAGAIN for a conflict, and
    EBUSY in the server's grace period.
    """

    has_acls: bool

    def outage_s(self) -> float: ...
    async def getattr(self, who: User, handle: bytes) -> Attr: ...
    async def setattr(self, who: User, handle: bytes, new: NewAttr) -> Change: ...
    async def access(self, who: User, handle: bytes) -> tuple[int, int, bytes | None]: ...
    async def lookup(self, who: User, name: Name) -> File: ...
    async def readdir(self, who: User, handle: bytes) -> tuple[dict[bytes, File], Attr]: ...
    async def readlink(self, who: User, handle: bytes) -> bytes: ...
    async def read(self, who: User, handle: bytes, offset: int, count: int) -> tuple[bytes, Attr]: ...
    async def write(self, who: User, handle: bytes, offset: int, data: bytes) -> Change: ...
    async def create(self, who: User, name: Name, new: NewFile) -> tuple[File, Attr | None]: ...
    async def link(self, who: User, name: Name, handle: bytes) -> Attr | None: ...
    async def remove(self, who: User, name: Name, is_directory: bool = False) -> Attr | None: ...
    async def rename(self, who: User, old: Name, new: Name) -> tuple[Attr | None, Attr | None]: ...
    async def statfs(self, who: User) -> tuple[int, ...]: ...
    async def lock(self, who: User, verb: str, handle: bytes, owner: int, span: Range) -> Range | None: ...


class Content(Protocol):
    """The cached chunks of one version of a file. They stay readable as long as this object lives.

    `checksums` is the same for the same bytes, and empty if a chunk is missing.
    """

    def has(self, index: int) -> bool: ...
    def get(self, index: int) -> bytes | None: ...
    def checksums(self) -> bytes: ...
    def put(self, index: int, data: bytes) -> bool: ...
    def patch(self, offset: int, data: bytes) -> None: ...
    def relabel(self, version: Version) -> None: ...


class Store(Protocol):
    """Copies on the local disk. No method fails: what the disk refuses is not cached."""

    def open(self, handle: bytes, version: Version) -> Content: ...
    def forget(self, handle: bytes) -> None: ...
    def has_room(self, count: int) -> bool: ...
    def listing(self, handle: bytes) -> dict[bytes, File] | None: ...
    def set_listing(self, handle: bytes, files: dict[bytes, File]) -> None: ...
    def pin(self, handle: bytes) -> None: ...
    def fact(self, name: bytes) -> bytes: ...
    def set_fact(self, name: bytes, value: bytes) -> None: ...
    async def sync(self) -> None: ...


class Journal(Protocol):
    """The changes that --write-back has confirmed. `prefix` begins its temporary names on the server."""

    prefix: bytes

    def load(self) -> list[Row]: ...
    def save(self, *rows: Row) -> None: ...
    def resize(self, content: bytes, old: int, new: int) -> None: ...
    def read(self, content: bytes, offset: int, count: int) -> bytes: ...
    def write(self, content: bytes, offset: int, data: bytes) -> None: ...
    async def sync(self, content: bytes) -> None: ...
    def keep_only(self, contents: set[bytes]) -> int: ...
    def keep_refused(self, row: Row, code: int) -> None: ...
    def add_conflict(self, row: Row, reason: str, copy: bytes = b"") -> None: ...
