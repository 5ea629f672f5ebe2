# SPDX-License-Identifier: GPL-3.0-or-later
"""What the cache knows in memory about one file or directory."""

from __future__ import annotations

import stat
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from ctdbpy.cache.core.model import Attr, Content, File, Name, NewFile, Row, User, Version
from ctdbpy.core.procedures import Semaphore


class Entry(NamedTuple):
    """What a name stands for. Queries that were sent before `learned_s` cannot replace it."""

    node: Node | None
    asked_s: float
    learned_s: float


class Hidden(NamedTuple):
    """The name of a file that was removed while it was open. Its readers may lack the right to remove it."""

    parent: Node
    name: bytes
    remover: User


@dataclass(slots=True, eq=False)
class LastRead:
    """The newest version of a file that programs here have read, with their own changes since."""

    attr: Attr
    checksums: bytes = b""  # of a small file
    until_s: float = 0  # for so long, it is compared before the file is destroyed
    was_refused: bool = False


@dataclass(slots=True, eq=False)
class Pending:
    """A name that the journal answers for. `waiters` counts the calls that wait for its delivery."""

    row: Row
    parent: Node
    since_s: float
    due_s: float
    delivered: File
    node: Node | None = None
    was_tried: bool = False
    unfinished: Row | None = (
        None  # has changed the server's file, which a newer row would take for a conflict
    )
    reservation: NewFile | None = None  # an exclusive create whose reply was lost
    error: int = 0
    waiters: int = 0


@dataclass(slots=True, eq=False)
class Draft:
    """A file in the journal. Its first `saved` bytes belong to a row, and must not change."""

    content: bytes
    who: User
    sets_owner: bool = False
    saved: int = 0
    pending: Pending | None = None
    mutex: Semaphore = field(default_factory=Semaphore)


@dataclass(slots=True, eq=False, weakref_slot=True)
class Node:
    """One inode of the kernel. With a `successor` it is a snapshot: an old version, kept for its readers."""

    handle: bytes
    attr: Attr
    ino: int = 0  # stays the same when a draft becomes a file on the server
    asked_s: float = 0  # `attr` is not older than this
    answered_s: float = 0
    invalid_s: float = 0  # answers to earlier queries are not trusted
    changed_here_s: float = 0
    expects_ctime: bool = False  # this host is changing its names, which explains a new ctime
    parent: Node | None = None  # where it was seen last
    name: bytes = b""
    place: int = 0  # in its parent's `children`
    rights: dict[User, tuple[int, int, float]] = field(default_factory=dict)  # bits, ctime, when asked
    # Of a directory. An entry of None exists, but its handle is unknown.
    entries: dict[bytes, Entry | None] = field(default_factory=dict)
    pending: dict[bytes, Pending] = field(default_factory=dict)
    children: Sequence[Node] = ()
    listed_s: float = 0
    listed_version: Version | None = None
    barrier_s: float = 0  # when a program here last got a lock or a lock file in it or below it
    misses: int = 0
    last_lookup: bytes = b""
    ahead_s: float = 0  # when it was last read ahead
    descended_s: float = 0  # when its subdirectories were last read ahead
    # Of a file.
    opens: int = 0
    is_live: bool = False  # written or locked since it was opened, so its readers see changes
    is_dirty: bool = False  # it has unsent writes
    unverified: Attr | None = None  # what a writer has opened during an outage, until it is changed
    failures: int = 0  # counts refused writes
    error: int = 0
    epoch: int = 0  # grows whenever the content changes
    opened_epoch: int = -1
    paged_epoch: int = -1  # of the kernel's pages
    content: Content | None = None  # while it is open
    spare: tuple[int, bytes] = (0, b"")  # offset and bytes that are only in memory
    samples: Sequence[tuple[int, bytes]] = ()  # the first and last bytes that the kernel has got
    read_s: float = 0
    last_read: LastRead | None = None
    opened_as: Name | None = None  # until it is read, or this host changes that name
    successor: Node | None = None
    snapshots: Sequence[Node] = ()  # its older versions that are still open
    draft: Draft | None = None
    hidden: Hidden | None = None

    @property
    def file(self) -> File:
        return File(self.handle, self.attr)

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.attr.mode)

    @property
    def is_file(self) -> bool:
        return stat.S_ISREG(self.attr.mode)

    @property
    def current(self) -> Node:
        """The node of the file's newest version."""
        while self.successor and self.successor.successor:
            self.successor = self.successor.successor
        return self.successor or self

    @property
    def is_open(self) -> bool:
        """True if a program has any version of the file open."""
        return bool(self.current.opens or self.current.snapshots)

    def make_live(self) -> None:
        """This host changes or locks the file. Its readers here see that, whichever version they have."""
        for each in (self.current, *self.current.snapshots):
            each.is_live = bool(each.opens)

    def note_own_change(self, before: Version, after: Attr, *, keeps_bytes: bool) -> None:
        """Programs here know the result of their change if they knew the file before it."""
        if (last := self.last_read) and last.attr.version[:2] == before[:2]:
            last.attr, last.checksums = after, last.checksums if keeps_bytes else b""

    def is_hidden_as(self, parent: Node, name: bytes) -> bool:
        return self.hidden is not None and self.hidden[:2] == (parent, name)

    def lineage(self) -> list[Node]:
        """This node and the directories above it. Outdated parents can form a cycle."""
        nodes = [self]
        while (parent := nodes[-1].parent) and parent not in nodes:
            nodes.append(parent)
        return nodes

    def path(self, *below: bytes) -> bytes:
        return b"/".join([*(each.name for each in reversed(self.lineage()) if each.name), *below])

    def siblings(self, count: int) -> Sequence[Node]:
        """The nodes that were listed up to `count` places before or after this one."""
        return self.parent.children[max(0, self.place - count) : self.place + count] if self.parent else ()

    def find(self, name: bytes) -> Entry | None:
        """What is known about a name in this directory, however old. None if nothing is."""
        if name in self.pending:
            return Entry(self.pending[name].node, 0, 0)
        entry = self.entries.get(name, Entry(None, 0, 0) if self.listed_s else None)
        if entry is None:
            return None
        asked_s = self.listed_s if entry.learned_s <= self.listed_s else entry.asked_s
        return Entry(entry.node and entry.node.current, asked_s, max(entry.learned_s, self.listed_s))


@dataclass(slots=True, eq=False)
class OpenFile:
    node: Node
    who: User
    may_write: bool
    failures: int  # how many of the node's refused writes it has reported
    may_read: bool = False
    next_read: int = 0
    window: int = 0  # how many chunks are read ahead
