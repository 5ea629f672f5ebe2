# SPDX-License-Identifier: GPL-3.0-or-later
"""The process behind one mount: it serves control requests until the file system is unmounted."""

from __future__ import annotations

import errno
import logging
import os
import re
import resource
import selectors
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from ctdbpy.cache import reports
from ctdbpy.cache.control import Answers, Listener, Message, socket_of
from ctdbpy.cache.engine import CacheMount
from ctdbpy.cache.trees import Trees
from ctdbpy.errors import ServiceError

if TYPE_CHECKING:
    from ctdbpy.cache.subscriber import Hearing

log = logging.getLogger("ctdbpy.cache")

#: How long to wait for unsent writes at shutdown.
_FINISH_S: Final = 60.0
_UNMOUNT_LIMIT_S: Final = 20.0
#: The first change notification invalidates all cached metadata, so programs should start after it.
_FIRST_NOTICE_S: Final = 3.0
_LOOK_S: Final = 1.0
_TOP_FILES: Final = 15


@dataclass(frozen=True, slots=True)
class Order:
    """What to mount, where, and with which limits. Without a host, `path` is a local directory."""

    host: str
    path: str
    place: str
    directory: str
    port: int
    mount_port: int
    limit_bytes: int
    keep_free_percent: float
    max_age_s: float
    fails_when_cut: bool
    writes_back: bool
    sends_copies: bool
    api_hosts: tuple[str, ...]
    api_path: str
    credentials: str | None
    metrics: tuple[str, int] | None
    flags: tuple[str, ...]

    @property
    def source(self) -> str:
        """As `mount` shows it."""
        return f"{self.host}:{self.path}" if self.host else self.path


def serve(order: Order, mounted: Callable[[], object]) -> int:
    """Mount and serve until unmounted. Returns an exit code.

    on_mounted: Called when programs can use the mount. Raises ServiceError if mounting fails.
    """
    is_abandoned = _check_place(order.place)
    # Each file that a program has open takes a descriptor here, too.
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    service = _Service(order)
    with ExitStack() as stack:
        woken = _catch_signals(stack)
        listener = stack.enter_context(closing(Listener(order.place, service.answer)))
        service.start(stack, is_abandoned=is_abandoned)
        before = service.status()
        log.info("mounted '%s' at '%s'. %s", order.source, order.place, reports.promise(before))
        mounted()
        selector = stack.enter_context(selectors.DefaultSelector())
        for each in (woken, service.mount, listener):
            selector.register(each, selectors.EVENT_READ)
        while (ready := [key.fileobj for key, _events in selector.select(_LOOK_S)]) in ([], [listener]):
            if ready:
                listener.accept()
            now = service.status()
            for level, text in reports.log_lines(before, now):
                log.log(level, "'%s': %s", order.place, text)
            before = now
    if not service.mount.stop(_FINISH_S):
        log.error("unmounted '%s', and some writes have not reached the main site", order.place)
        return 1
    if left := service.status()["journal_names"]:
        log.warning("the journal in '%s' keeps %d changes for the next mount", order.directory, left)
    log.info("unmounted '%s'", order.place)
    return 0


class _Service:
    """A mount, and the threads around it."""

    def __init__(self, order: Order) -> None:
        self._order = order
        self._hearing: Hearing | None = None
        if order.api_hosts:
            from ctdbpy.cache import subscriber  # gRPC must be loaded after the fork

            self._hearing = subscriber.Hearing(order.api_hosts, order.api_path, order.credentials)
        self.mount = CacheMount(
            host=order.host,
            path=order.path,
            directory=order.directory,
            port=order.port,
            mount_port=order.mount_port,
            limit_bytes=order.limit_bytes,
            keep_free_percent=order.keep_free_percent,
            max_age_s=order.max_age_s,
            fails_when_cut=order.fails_when_cut,
            writes_back=order.writes_back,
            sends_copies=order.sends_copies,
            has_change_stream=bool(order.api_hosts),
        )
        self._trees = Trees(self.mount, order.directory)

    def start(self, stack: ExitStack, *, is_abandoned: bool) -> None:
        order = self._order
        if order.metrics:
            from ctdbpy.cache import metrics  # slow to load

            metrics.offer(order.metrics, order.place, self.status)
        if self._hearing:
            stack.enter_context(closing(self._hearing)).start(self.mount)
            self._hearing.has_answer.wait(_FIRST_NOTICE_S)
        source = re.sub(r"[,\\]", r"\\\g<0>", order.source)
        if is_abandoned:  # not earlier: programs would write into the bare directory meanwhile
            subprocess.run(["umount", "--lazy", order.place], check=False, timeout=_UNMOUNT_LIMIT_S)
        self.mount.start(order.place, ",".join((f"fsname={source}", *order.flags)))
        stack.enter_context(closing(self._trees)).start(order.max_age_s)

    def status(self) -> Message:
        figures = self.mount.statistics()
        trouble = ""
        if self._hearing:
            trouble = self._hearing.trouble or ("" if figures["is_told"] else "the reports are late")
        return {
            "source": self._order.source,
            "pid": os.getpid(),
            "max_age_s": self._order.max_age_s,
            "writes_back": float(self._order.writes_back),
            "news_trouble": trouble,
            "pinned": self._trees.pinned,
            **figures,
            "is_told": 0.0 if trouble else figures["is_told"],
        }

    def answer(self, request: Message) -> Answers:
        match request:
            case {"command": "warm", "path": str(path)}:
                yield from self._trees.warm(path)
            case {"command": "pin", "path": str(path)}:
                yield from self._trees.pin(path)
            case {"command": "unpin", "path": str(path)}:
                self._trees.unpin(path)
            case {"command": "drop", "path": str(path)}:
                yield from self._trees.drop(path)
            case {"command": "conflicts", "clears": bool(clears)}:
                yield from self.mount.conflicts(clears=clears)
            case {"command": "top", "for_s": float(for_s)}:
                files = sorted(self.mount.traffic(for_s), key=lambda row: -sum(row[1:]))
                yield {**self.status(), "at_s": time.monotonic(), "files": files[:_TOP_FILES]}
            case _:
                if request:
                    raise ServiceError("cannot do that: the running cache is older than this command")
                yield self.status()


def _catch_signals(stack: ExitStack) -> socket.socket:
    """A socket that becomes readable on SIGTERM or SIGINT."""
    woken, wakes = map(stack.enter_context, socket.socketpair())
    wakes.setblocking(False)
    signal.set_wakeup_fd(wakes.fileno(), warn_on_full_buffer=False)
    stack.callback(signal.set_wakeup_fd, -1)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda _number, _frame: None)
    return woken


def _check_place(place: str) -> bool:
    """Whether a killed cache has left its mount there. Raises ServiceError if the path cannot be used."""
    try:
        os.statvfs(place)  # the kernel could answer a stat from its memory
    except OSError as error:
        if error.errno not in (errno.ENOTCONN, errno.ECONNABORTED):
            raise ServiceError(f"cannot mount at '{place}': {error.strerror}") from None
        return True
    if os.path.ismount(place) and os.path.exists(socket_of(place)):
        raise ServiceError(f"cannot mount at '{place}': a cache is mounted there already")
    return False
