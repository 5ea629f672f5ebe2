# SPDX-License-Identifier: GPL-3.0-or-later
"""What all parts of a mount share: the known files, and the rules for how long an answer is trusted."""

from __future__ import annotations

import errno
import math
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary

from ctdbpy.cache.core.model import Attr, Content, File, Journal, Name, Source, Store, User, ignoring
from ctdbpy.cache.core.nodes import Entry, Node, OpenFile
from ctdbpy.core.procedures import Cancelled, Procedure, Runner

T = TypeVar("T")

#: The time of answers that come from the disk.
LONG_AGO_S: Final = 1e-9
#: A stream of changes that is further behind counts as lost.
STREAM_LAG_S_MAX: Final = 3.0
#: Limits the age of all answers, for changes that no node reports.
AGE_S_MAX: Final = 3600.0
#: Reports are matched by these bits of a fileid. The others may tell file systems apart.
REPORTED_BITS: Final = 0xFFFFFFFF
#: A program reads what a lock protects within this time after it has got the lock.
_LOCKED_READ_S: Final = 3.0
_TRAFFIC_PATHS_MAX: Final = 10_000


@dataclass
class State:
    """One mount. `token` returns 16 random hexadecimal digits, and `time_ns` the wall clock."""

    runner: Runner
    source: Source
    store: Store
    journal: Journal
    counters: Counter[str]
    token: Callable[[], bytes]
    time_ns: Callable[[], int]
    host_name: bytes
    max_age_s: float
    writes_back: bool

    def __post_init__(self) -> None:
        self.nodes: WeakValueDictionary[bytes, Node] = WeakValueDictionary()
        #: All changes between these two times are in `reported_s`.
        self.stream_from_s = self._now_s = self.runner.now_s
        self.stream_until_s = -math.inf
        #: When a name turned out to be another host's new file, which may refer to new files anywhere.
        self.surprised_s = 0.0
        self.reported_s: dict[int, float] = {}
        #: Files that were just fetched, and directories that were just changed here.
        self.recent: dict[int, tuple[Node, float]] = {}
        #: Directories whose listing on the disk is outdated, and since when.
        self.unsaved: dict[Node, float] = {}
        #: Open files that are locked or were created exclusively, and since when.
        self.lockers: dict[OpenFile, float] = {}
        #: Under which names programs have read which files, and until when that counts. The oldest is first.
        self.read_names: OrderedDict[Name, tuple[Node, float]] = OrderedDict()
        self.traffic: defaultdict[bytes, Counter[str]] = defaultdict(Counter)
        self.traffic_until_s = 0.0
        self._shared: dict[object, Procedure[Any]] = {}

    def now_s(self) -> float:
        """The time. It is never the same twice, so it also orders events."""
        self._now_s = max(self.runner.now_s, math.nextafter(self._now_s, math.inf))
        return self._now_s

    def spawn(self, work: Coroutine[Any, Any, T], key: object = None) -> Procedure[T]:
        """Run work in the background, or join the running work that has the same key."""
        if key in self._shared:
            work.close()
            return self._shared[key]
        procedure = self._shared[key or work] = self.runner.spawn("cache", work)

        def finish() -> None:
            del self._shared[key or work]
            with suppress(OSError, Cancelled):  # any other exception is a bug, and stops the process
                procedure.result()

        procedure.when_done(finish)
        return procedure

    def count(self, node: Node, counter: str, size: int) -> None:
        self.counters[counter] += size
        if self.traffic_until_s > self.runner.now_s and len(self.traffic) < _TRAFFIC_PATHS_MAX:
            self.traffic[node.path()][counter] += size

    @property
    def has_stream(self) -> bool:
        return self.now_s() < self.stream_until_s + STREAM_LAG_S_MAX

    def trusts(self, node: Node, asked_s: float) -> bool:
        """True if readers may get an answer about this node that was asked for at that time."""
        reported_s = self.reported_s.get(node.attr.fileid & REPORTED_BITS, 0)
        if asked_s <= max(self.stream_from_s, node.invalid_s, reported_s):
            return False
        stream_s = min(self.stream_until_s + max(self.max_age_s, STREAM_LAG_S_MAX), asked_s + AGE_S_MAX)
        return self.now_s() < max(asked_s + self.max_age_s, stream_s)

    def is_fresh(self, node: Node) -> bool:
        return bool(node.draft) or node.is_dirty or self.trusts(node, node.asked_s)

    def is_current(self, parent: Node, name: bytes) -> bool:
        """True if a lookup needs no call to the server."""
        if name in parent.pending:
            return True
        if not (entry := parent.find(name)) or not self.trusts(parent, entry.asked_s):
            return False
        if not (node := entry.node):
            return entry.asked_s > max(parent.barrier_s, self.surprised_s)
        is_behind_barrier = not node.is_directory and min(entry.asked_s, node.asked_s) < parent.barrier_s
        return self.is_fresh(node) and not is_behind_barrier

    def barrier(self, directory: Node) -> None:
        """A program has got a lock, and must see what the last holder wrote in this directory and above."""
        for each in directory.lineage():
            each.barrier_s, each.misses = self.now_s(), 0

    @contextmanager
    def or_stale(self) -> Iterator[None]:
        """Surrounds a query whose old answer will do during an outage."""
        with ignoring(errno.EHOSTDOWN):
            yield
            return
        self.counters["stale_answers"] += 1

    async def ask_or_stale(
        self, parent: Node | None, node: Node | None, who: User, query: Callable[[User], Awaitable[object]]
    ) -> None:
        """Ask about a file or an absent name. During an outage the old answer will do.

        It will not for a user who got a lock just before, and would later overwrite the last holder's work.
        """
        with ignoring(errno.EHOSTDOWN):
            await query(who.no_wait)
            return
        since_s = self.now_s() - self.source.outage_s() - _LOCKED_READ_S
        locked = [file.node for file, s in self.lockers.items() if s > since_s and file.who.uid == who.uid]
        if not (node and node.is_directory) and any(parent in each.lineage() for each in locked):
            await query(who)
        else:
            self.counters["stale_answers"] += 1

    @contextmanager
    def asking(self, node: Node) -> Iterator[float]:
        """Surrounds a query, and gives its time. After ESTALE, the file's name is looked up again."""
        try:
            yield self.now_s()
        except OSError as error:
            if error.errno == errno.ESTALE:
                node.invalid_s = (node.parent or node).invalid_s = self.now_s()
            raise

    @contextmanager
    def changing(self, node: Node) -> Iterator[float]:
        """Surrounds a change. One that fails or is cancelled may have been carried out."""
        if node.is_directory:
            self.mark_recent(node)
        try:
            with self.asking(node) as node.changed_here_s:
                yield node.changed_here_s
        except BaseException:
            node.invalid_s = self.now_s()
            raise
        node.changed_here_s = self.now_s()

    def mark_recent(self, node: Node) -> None:
        self.recent[node.attr.fileid & REPORTED_BITS] = node, self.now_s()

    def node_of(self, file: File, asked_s: float) -> Node:
        """The node of a file that the server has named."""
        node = self.nodes.get(file.handle) or self.nodes.setdefault(file.handle, Node(*file))
        self.update(node, file.attr, asked_s)
        return node.current

    def update(self, node: Node, attr: Attr | None, asked_s: float, *, is_own: bool = False) -> None:
        """Take attributes from a reply. `is_own`: this host has changed them, and not the content."""
        node = node.current
        if attr is None:  # the reply was lost, so the outcome is only inferred
            node.invalid_s = self.now_s()
        if attr is None or node.is_dirty or node.draft:
            return
        # Of two calls that were in flight together, the server may have answered the later one first.
        known = node.attr.ctime_ns, 0 if is_own else max(node.asked_s, node.changed_here_s)
        if attr != node.attr and (asked_s > node.answered_s or (attr.ctime_ns, asked_s) >= known):
            if node.is_file and attr.version != node.attr.version:
                if is_own or (node.expects_ctime and attr.has_content_of(node.attr)):
                    self.content(node).relabel(attr.version)
                else:
                    node = self.outdate(node)
                self.unsaved.setdefault(node.parent or node, asked_s)
            node.attr = attr
        node.asked_s, node.answered_s = max(node.asked_s, asked_s), self.now_s()

    def outdate(self, node: Node) -> Node:
        """Drop a file's content. Its readers keep this node as a snapshot. Returns the current node."""
        node = node.current
        self.store.forget(node.handle)
        if node.opens and not node.is_live:
            new = Node(*node.file, node.ino, parent=node.parent, name=node.name, rights=node.rights)
            new.snapshots, new.hidden, new.last_read = [*node.snapshots, node], node.hidden, node.last_read
            new.opened_as = node.opened_as
            node.snapshots, node.hidden = (), None
            node.successor = self.nodes[node.handle] = new
            return new
        node.epoch += 1
        node.content, node.spare, node.samples = None, (0, b""), ()
        return node

    def content(self, node: Node) -> Content:
        """What is cached of the node's version."""
        content = node.content or self.store.open(node.handle, node.attr.version)
        node.content = content if node.opens else None
        return content

    def learn(
        self, parent: Node, name: bytes, node: Node | None, asked_s: float, *, is_own: bool = True
    ) -> None:
        """Record what a name stands for, unless a later query or a change here has overtaken the answer."""
        known = parent.find(name)
        if is_own:
            self.read_names.pop((parent.handle, name), None)
            if known and known.node and known.node.opened_as == (parent.handle, name):
                known.node.opened_as = None
        if is_own or not known or known.learned_s < asked_s:
            parent.entries[name] = Entry(node, asked_s, self.now_s() if is_own else asked_s)
            if node:
                node.parent, node.name = parent, name
                if known and known.node is not node and not is_own and not self.has_stream:
                    self.surprised_s = max(self.surprised_s, asked_s)
            if not known or known.node is not node:
                self.unsaved.setdefault(parent, asked_s)
