# SPDX-License-Identifier: GPL-3.0-or-later
"""The process behind one mount: it joins core and shell, and serves until the file system is unmounted."""

from __future__ import annotations

import errno
import logging
import os
import re
import resource
import select
import signal
import socket
import sqlite3
import threading
import time
from argparse import Namespace
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any, Final

from ctdbpy.cache import reports
from ctdbpy.cache.control import Listener, Message, Replies, socket_path
from ctdbpy.cache.core import rights
from ctdbpy.cache.core.filesystem import FileSystem
from ctdbpy.cache.core.model import File, User, ignoring
from ctdbpy.cache.core.retries import retry
from ctdbpy.cache.core.state import State
from ctdbpy.cache.pins import Pins
from ctdbpy.cache.shell.directory import Directory
from ctdbpy.cache.shell.fuse import Session
from ctdbpy.cache.shell.journal import DiskJournal
from ctdbpy.cache.shell.loop import Loop
from ctdbpy.cache.shell.nfs import Nfs
from ctdbpy.cache.shell.store import Descriptor, DiskStore, pack_attr, unpack_attr
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.programs import run_program

log = logging.getLogger("ctdbpy.cache")

_FLUSH_TIMEOUT_S: Final = 60.0
#: The first change notification invalidates all cached metadata, so programs should start after it.
_FIRST_NOTICE_S: Final = 3.0
_DISK_FAULTS: Final = errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO, errno.EUCLEAN, errno.EBADMSG
_TOP_FILES: Final = 15
_TRAFFIC: Final = ("read_bytes", "fetched_bytes", "written_bytes")
_COUNTERS: Final = (
    "calls repeated_calls asked_again copied_bytes unsent_bytes stale_answers refused_locks lost_locks"
)


def serve(args: Namespace, on_mounted: Callable[[], object]) -> int:
    """Mount with the arguments of `mount`, and serve. Returns an exit code. Raises CtdbpyError."""
    # Each file that a program has open takes a descriptor here, too.
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    with ExitStack() as stack:
        try:
            return (loop := Loop()).run_until(_Mount(loop, args, stack).run(on_mounted))
        except CtdbpyError:
            raise
        except Exception:
            log.critical("the cache of '%s' has crashed; mount it again", args.place, exc_info=True)
            os._exit(1)  # an orderly exit would wait for threads that wait for the loop


class _Mount:
    def __init__(self, loop: Loop, args: Namespace, stack: ExitStack) -> None:
        self._loop, self._args, self._stack = loop, args, stack
        self._source = ":".join(filter(None, args.source))
        self._counters = Counter(dict.fromkeys([*_TRAFFIC, *_COUNTERS.split()], 0))
        self._stream_error = "the API has not answered yet" if args.api else ""
        self._disk_error = ""

    async def run(self, on_mounted: Callable[[], object]) -> int:
        args, loop, is_abandoned = self._args, self._loop, _check_mount_point(self._args.place)
        try:
            await self._open()
        except (OSError, ValueError, sqlite3.Error, ServiceError) as error:
            code = error.errno if isinstance(error, OSError) and not error.filename else None
            reason = os.strerror(code) if code and code > 0 else error
            raise ServiceError(f"cannot mount '{self._source}' (cache '{args.cache}'): {reason}") from None
        if args.metrics:
            from ctdbpy.cache import metrics  # slow to load

            metrics.serve(args.metrics, args.place, lambda: loop.call(self._status))
        if args.api:
            await self._subscribe()
        with closing(Listener(args.place, self._handle_request)) as listener:
            if is_abandoned:  # not earlier: programs would write into the bare directory meanwhile
                run_program(["umount", "--lazy", args.place], timeout_s=_FLUSH_TIMEOUT_S)
            options = ",".join(["fsname=" + re.sub(r"[,\\]", r"\\\g<0>", self._source), *args.flag])
            session = Session(loop, self._fs, args.place, options, waits=args.when_cut == "wait")
            for number in (signal.SIGTERM, signal.SIGINT):
                signal.signal(number, lambda *_: loop.call_soon(lambda: session.ended.resolve(None)))
            loop.watch(listener.fileno(), select.POLLIN, lambda _events: listener.accept())
            freshness = reports.describe_freshness(self._status())
            log.info("mounted '%s' at '%s'. %s", self._source, args.place, freshness)
            on_mounted()
            loop.spawn("tick", self._tick(session))
            await session.ended
            loop.unwatch(listener.fileno())
        await loop.with_timeout(loop.spawn("finish", self._fs.finish()), _FLUSH_TIMEOUT_S, None)
        session.close()
        self._store.save()
        if self._counters["unsent_bytes"]:
            log.error("unmounted '%s', and some writes have not reached the main site", args.place)
            return 1
        if left := self._status()["journal_names"]:
            log.warning("the journal in '%s' keeps %d changes for the next mount", args.cache, left)
        log.info("unmounted '%s'", args.place)
        return 0

    def _open_disk(self, directory: Path, source: bytes, keep_free_percent: float) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        # The process of the last mount ends a moment after `umount` has returned.
        self._lock = Descriptor(directory / "lock", os.O_RDWR | os.O_CREAT)
        if run_program(["flock", "--wait", "5", "0"], input=self._lock, timeout_s=None).status:
            raise ServiceError("another mount uses it; give each mount a directory of its own")
        self._store = DiskStore(self._loop, directory, self._args.size, keep_free_percent)
        self._journal = DiskJournal(self._loop, self._store, source)

    def _resolve(self, host: str) -> list[str]:
        """During an outage the name server may be unreachable, too."""
        fact = b"addresses " + os.fsencode(host)
        with ignoring(socket.EAI_AGAIN if self._store.fact(fact) else 0):
            found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
            self._store.set_fact(fact, " ".join(str(each[4][0]) for each in found).encode())
        return self._store.fact(fact).decode().split()

    async def _open(self) -> None:
        args, loop, (host, path) = self._args, self._loop, self._args.source
        name = os.fsencode(f"{host}:{path}")
        try:
            self._open_disk(Path(args.cache), name, args.keep_free)
        except (OSError, sqlite3.Error) as error:
            if args.write_back or (isinstance(error, OSError) and error.errno not in _DISK_FAULTS):
                raise
            self._disk_error = (
                f"cannot use '{args.cache}', so nothing is cached or delivered from it: {error}"
            )
            log.error("%s", self._disk_error)
            self._open_disk(socket_path(args.place).with_suffix(".cache"), name, keep_free_percent=100)
        store, counters, addresses = self._store, self._counters, self._resolve(host) if host else []
        await loop.sleep(0)  # the loop's clock has stood still meanwhile
        source = Nfs(loop, addresses, args.port, counters) if host else Directory(loop, path, counters)
        source.root, saved = source.root or store.fact(b"handle " + name), store.fact(b"attributes " + name)
        with ignoring(errno.EHOSTDOWN if saved else 0):  # what is on the disk can be read without the server
            if isinstance(source, Nfs):
                source.root = await source.mount(os.fsencode(path), args.mount_port)
            saved = pack_attr(await retry(source.getattr, User(), source.root))
        store.set_fact(b"handle " + name, source.root)
        store.set_fact(b"attributes " + name, saved)
        ports = loop, source, store, self._journal, self._counters
        settings = re.split("[./]", socket.gethostname())[0].encode(), args.max_age, args.write_back
        state = State(*ports, lambda: os.urandom(8).hex().encode(), time.time_ns, *settings)
        self._fs = FileSystem(state, os.fsencode(path), File(source.root, unpack_attr(saved)))
        self._pins = Pins(loop, self._fs, store)
        await rights.check(state, self._fs.root, User(), 0)  # shows whether the server has ACLs

    async def _subscribe(self) -> None:
        """Follow the stream of changes. Source: docs/reference/changes.md."""
        from ctdbpy.admin.remote.watch import Follower  # gRPC must be loaded after the fork

        def take(notice: Any) -> None:
            self._fs.listings.on_changed(notice.inodes)
            if not notice.is_complete:
                self._stream_error = notice.reason
            elif notice.root != self._fs.root.attr.fileid:
                self._stream_error = f"'{path}' on the nodes is not the mounted directory; see --api-path"
            else:
                age_s = max(0.0, time.monotonic() - notice.as_of_s)
                self._fs.listings.on_confirmed(age_s, has_gap=notice.has_gap or bool(self._stream_error))
                self._stream_error = ""
            first.resolve(None)

        def follow() -> None:
            for notice in follower:
                self._loop.call_soon(partial(take, notice))

        path = self._args.api_path or self._args.source[1]
        follower = Follower(self._args.api, path, credentials=self._args.credentials)
        (thread := threading.Thread(target=follow, name="changes", daemon=True)).start()
        self._stack.callback(thread.join, _FIRST_NOTICE_S)
        self._stack.callback(follower.close)
        await (first := self._loop.sleep(_FIRST_NOTICE_S))

    async def _tick(self, session: Session) -> None:
        before = self._status()
        while True:
            await self._loop.sleep(0.5)
            session.tick()
            self._store.save()
            self._store.has_room(0)
            for level, text in reports.log_lines(before, before := self._status()):
                log.log(level, "'%s': %s", self._args.place, text)

    def _status(self) -> Message:
        store, numbers = self._store, self._fs.statistics()
        numbers |= {"cached_bytes": store.used_bytes, "cached_files": len(store.sizes)}
        numbers |= {"limit_bytes": store.limit_bytes, "conflicts": len(self._journal.conflicts)}
        is_told = numbers["is_told"] = numbers["is_told"] and not self._stream_error
        trouble = self._stream_error or ("the reports are late" if self._args.api and not is_told else "")
        texts: Message = {"source": self._source, "news_trouble": trouble, "pinned": self._pins.paths}
        texts |= {"pid": os.getpid(), "disk_trouble": self._disk_error}
        return {**texts, **{name: float(each) for name, each in numbers.items()}}

    def _top(self, for_s: float) -> Message:
        state = self._fs.state
        busiest = sorted(state.traffic.items(), key=lambda each: -each[1].total())[:_TOP_FILES]
        files = [[os.fsdecode(path), *(counts[each] for each in _TRAFFIC)] for path, counts in busiest]
        state.traffic.clear()
        state.traffic_until_s = state.now_s() + for_s
        return {**self._status(), "at_s": time.monotonic(), "files": files}

    def _handle_request(self, request: Message) -> Replies:
        match request:
            case {"command": "warm" | "pin" | "unpin" | "drop" as command, "path": str(path)}:
                yield from self._pins.run(command, path)
            case {"command": "conflicts", "clears": bool(clears)}:
                yield from self._loop.call(lambda: self._journal.list_conflicts(clears=clears))
            case {"command": "top", "for_s": float(for_s)}:
                yield self._loop.call(lambda: self._top(for_s))
            case _:
                if request:
                    raise ServiceError("cannot do that: the running cache is older than this command")
                yield self._loop.call(self._status)


def _check_mount_point(mount_point: str) -> bool:
    """Whether a killed cache has left its mount there. Raises ServiceError if the path cannot be used."""
    try:
        os.statvfs(mount_point)  # the kernel could answer a stat from its memory
    except OSError as error:
        if error.errno not in (errno.ENOTCONN, errno.ECONNABORTED):
            raise ServiceError(f"cannot mount at '{mount_point}': {error.strerror}") from None
        return True
    if os.path.ismount(mount_point) and os.path.exists(socket_path(mount_point)):
        raise ServiceError(f"cannot mount at '{mount_point}': a cache is mounted there already")
    return False
