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
from ctdbpy.cache.control import Listener, Message, Replies, socket_path
from ctdbpy.cache.engine import CacheMount
from ctdbpy.cache.trees import TreeWalker
from ctdbpy.errors import ServiceError

if TYPE_CHECKING:
    from ctdbpy.cache.subscriber import ChangeSubscriber

log = logging.getLogger("ctdbpy.cache")

#: How long to wait for unsent writes at shutdown.
_FLUSH_TIMEOUT_S: Final = 60.0
_UNMOUNT_TIMEOUT_S: Final = 20.0
#: The first change notification invalidates all cached metadata, so programs should start after it.
_FIRST_NOTICE_S: Final = 3.0
_POLL_INTERVAL_S: Final = 1.0
_TOP_FILES: Final = 15


@dataclass(frozen=True, slots=True)
class MountOptions:
    """What to mount, where, and with which limits. Without a host, `path` is a local directory."""

    host: str
    path: str
    mount_point: str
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


def serve(options: MountOptions, on_mounted: Callable[[], object]) -> int:
    """Mount and serve until unmounted. Returns an exit code.

    on_mounted: Called when programs can use the mount. Raises ServiceError if mounting fails.
    """
    is_abandoned = _check_mount_point(options.mount_point)
    # Each file that a program has open takes a descriptor here, too.
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    service = _Service(options)
    with ExitStack() as stack:
        wakeup_read = _catch_signals(stack)
        listener = stack.enter_context(closing(Listener(options.mount_point, service.handle_request)))
        service.start(stack, is_abandoned=is_abandoned)
        before = service.status()
        log.info(
            "mounted '%s' at '%s'. %s",
            options.source,
            options.mount_point,
            reports.describe_freshness(before),
        )
        on_mounted()
        selector = stack.enter_context(selectors.DefaultSelector())
        for each in (wakeup_read, service.mount, listener):
            selector.register(each, selectors.EVENT_READ)
        while (ready := [key.fileobj for key, _events in selector.select(_POLL_INTERVAL_S)]) in (
            [],
            [listener],
        ):
            if ready:
                listener.accept()
            now = service.status()
            for level, text in reports.log_lines(before, now):
                log.log(level, "'%s': %s", options.mount_point, text)
            before = now
    if not service.mount.stop(_FLUSH_TIMEOUT_S):
        log.error("unmounted '%s', and some writes have not reached the main site", options.mount_point)
        return 1
    if left := service.status()["journal_names"]:
        log.warning("the journal in '%s' keeps %d changes for the next mount", options.directory, left)
    log.info("unmounted '%s'", options.mount_point)
    return 0


class _Service:
    """A mount, and the threads around it."""

    def __init__(self, options: MountOptions) -> None:
        self._options = options
        self._subscriber: ChangeSubscriber | None = None
        if options.api_hosts:
            from ctdbpy.cache import subscriber  # gRPC must be loaded after the fork

            self._subscriber = subscriber.ChangeSubscriber(
                options.api_hosts, options.api_path, options.credentials
            )
        self.mount = CacheMount(
            host=options.host,
            path=options.path,
            directory=options.directory,
            port=options.port,
            mount_port=options.mount_port,
            limit_bytes=options.limit_bytes,
            keep_free_percent=options.keep_free_percent,
            max_age_s=options.max_age_s,
            fails_when_cut=options.fails_when_cut,
            writes_back=options.writes_back,
            sends_copies=options.sends_copies,
            has_change_stream=bool(options.api_hosts),
        )
        self._trees = TreeWalker(self.mount, options.directory)

    def start(self, stack: ExitStack, *, is_abandoned: bool) -> None:
        options = self._options
        if options.metrics:
            from ctdbpy.cache import metrics  # slow to load

            metrics.serve(options.metrics, options.mount_point, self.status)
        if self._subscriber:
            stack.enter_context(closing(self._subscriber)).start(self.mount)
            self._subscriber.has_answer.wait(_FIRST_NOTICE_S)
        source = re.sub(r"[,\\]", r"\\\g<0>", options.source)
        if is_abandoned:  # not earlier: programs would write into the bare directory meanwhile
            subprocess.run(["umount", "--lazy", options.mount_point], check=False, timeout=_UNMOUNT_TIMEOUT_S)
        self.mount.start(options.mount_point, ",".join((f"fsname={source}", *options.flags)))
        stack.enter_context(closing(self._trees)).start(options.max_age_s)

    def status(self) -> Message:
        statistics = self.mount.statistics()
        stream_error = ""
        if self._subscriber:
            stream_error = self._subscriber.error or ("" if statistics["is_told"] else "the reports are late")
        return {
            "source": self._options.source,
            "pid": os.getpid(),
            "max_age_s": self._options.max_age_s,
            "writes_back": float(self._options.writes_back),
            "news_trouble": stream_error,
            "pinned": self._trees.pinned,
            **statistics,
            "is_told": 0.0 if stream_error else statistics["is_told"],
        }

    def handle_request(self, request: Message) -> Replies:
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
    wakeup_read, wakeup_write = map(stack.enter_context, socket.socketpair())
    wakeup_write.setblocking(False)
    signal.set_wakeup_fd(wakeup_write.fileno(), warn_on_full_buffer=False)
    stack.callback(signal.set_wakeup_fd, -1)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda _number, _frame: None)
    return wakeup_read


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
