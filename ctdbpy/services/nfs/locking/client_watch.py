# SPDX-License-Identifier: GPL-3.0-or-later
"""Record NFS clients as soon as they hold locks, so that they can be notified if this node fails.

rpc.statd has a file for each client that holds NFSv3 locks, NFS-Ganesha a directory for each NFSv4 client. A
process that lives as long as the daemon watches these directories, and writes each new client into the
cluster's database a few milliseconds later. It needs no configuration of rpc.statd and none of its
privileges.

If rpc.statd also runs the callout `statd-callout`, a client gets its lock only after it was recorded: the
callout waits for a file with the client's name.
"""

from __future__ import annotations

import fcntl
import os
import select
import shutil
import threading
import time
from pathlib import Path
from typing import Final

from ctdbpy.client.connection import NoDaemon
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.host.files.inotify import Inotify
from ctdbpy.services.nfs.local_state import is_forwarding
from ctdbpy.services.nfs.locking import lock_clients
from ctdbpy.services.nfs.locking.status_relay import StatusRelay
from ctdbpy.services.nfs.servers.base import NfsServer
from ctdbpy.services.nfs.servers.selection import configured_server
from ctdbpy.services.nfs.shared_state import SharedState
from ctdbpy.services.runtime import addresses, commands, configured
from ctdbpy.services.runtime.event import ScriptEvent

#: How long to wait before a retry, after an error or while a directory is missing.
_RETRY_S: Final = 2.0
_TIMEOUT_S: Final = 10.0
_PAUSE_MS: Final = 5
#: How long these are cached: which directories to watch, which node is the lock node, and
#: which public addresses are here.
_CACHE_TTL_S: Final = 1.0
_RECORDED_MAX: Final = 100_000


def start(event: ScriptEvent) -> None:
    """Start the process unless it runs already. Raises ServiceError."""
    if not configured.paths(event).socket.exists():
        return  # The daemon does not run, so no client can be recorded.
    lock = _lock(event)
    if lock is not None:
        os.close(lock)
        commands.spawn_event("statd", "watch")


def run(event: ScriptEvent) -> None:
    """Record clients until the daemon exits. Raises ClientError if the daemon cannot be reached."""
    lock = _lock(event)
    if lock is None:
        return
    os.ftruncate(lock, 0)
    os.write(lock, b"%d\n" % os.getpid())
    with SharedState(event, timeout_s=_TIMEOUT_S) as shared:
        threading.Thread(target=StatusRelay(event).serve_forever, daemon=True).start()
        watcher = ClientWatcher(event, configured_server(event), shared)
        while watcher.step():
            pass


class ClientWatcher:
    """Knows which clients are recorded, and which directories to watch.

    Files appear and disappear while a client takes and releases one lock after another. So each change
    costs only a directory listing, and slower lookups are cached for `_CACHE_TTL_S`.
    """

    def __init__(self, event: ScriptEvent, server: NfsServer, shared: SharedState) -> None:
        self._event = event
        self._server = server
        self._shared = shared
        self._inotify = Inotify()
        self._daemon_poll = select.poll()
        self._daemon_poll.register(shared, select.POLLIN)
        self._poll = select.poll()
        self._poll.register(self._inotify, select.POLLIN)
        self._poll.register(shared, select.POLLIN)
        self._refresh_s = 0.0
        self._statd_dir = Path()
        self._v4_dirs: list[Path] = []
        #: What a client's record depends on: the lock node's epoch and the addresses here. If it changes,
        #: clients are recorded again.
        self._context: tuple[object, ...] = ()
        self._recorded: dict[str, tuple[object, ...]] = {}
        self._v4_mtimes: list[int] = []
        self._v4_clients: set[str] | None = None
        shutil.rmtree(_directory(event), ignore_errors=True)
        _directory(event).mkdir(parents=True)

    def step(self) -> bool:
        """Record new clients, then wait for the next change. Returns False when the daemon has exited."""
        # Check again soon after a change, because the cached values may have been out of date.
        retry_s: float | None = _CACHE_TTL_S
        try:
            self._inotify.clear()
            is_current = self._refresh()
            self._record_v3_clients()
            self._record_v4_clients()
            if is_current:
                retry_s = None
        except NoDaemon:
            return False
        except (CtdbpyError, OSError):
            retry_s = _RETRY_S
        if self._daemon_poll.poll(_PAUSE_MS):
            return False
        self._poll.poll(None if retry_s is None else retry_s * 1000)
        return not self._daemon_poll.poll(0)

    def _refresh(self) -> bool:
        """Find the directories to watch, and what records depend on.

        Returns False if the cached values were used, or if a directory is missing.
        """
        now_s = time.monotonic()
        if now_s < self._refresh_s:
            return False
        self._statd_dir = self._server.statd_directory() / "sm"
        self._v4_dirs = self._server.v4_recovery_dirs()
        are_watched = [self._inotify.watch(directory) for directory in (self._statd_dir, *self._v4_dirs)]
        epoch = self._shared.epoch() if is_forwarding(self._event) else 0
        self._context = (epoch, *addresses.hosted(self._event))
        self._v4_mtimes.clear()
        self._refresh_s = time.monotonic() + _CACHE_TTL_S
        # A directory may have been made before its parent was watched.
        return all(are_watched) and self._v4_dirs == self._server.v4_recovery_dirs()

    def _record_v3_clients(self) -> None:
        """Record clients that hold NFSv3 locks."""
        try:
            files = os.listdir(self._statd_dir)
        except FileNotFoundError:
            return
        # rpc.statd first writes each file under a name that ends with ".new".
        new = {
            name for name in files if self._recorded.get(name) != self._context and not name.endswith(".new")
        }
        if not new:
            return
        monitored: dict[str, float] = {}
        read = []
        for name in new:
            # A file may be gone before it is read. Its client is recorded when it gets its next lock.
            if found := self._server.monitored_clients([name]):
                monitored |= found
                read.append(name)
        if not monitored:
            return
        lock_clients.record_monitored(self._event, self._shared, monitored)
        if len(self._recorded) > _RECORDED_MAX:
            self._recorded.clear()
        self._recorded.update(dict.fromkeys(read, self._context))
        for client in monitored:
            (_directory(self._event) / client).touch()

    def _record_v4_clients(self) -> None:
        mtimes = [directory.stat().st_mtime_ns for directory in self._v4_dirs if directory.exists()]
        if not self._v4_dirs or mtimes == self._v4_mtimes:
            return
        self._v4_mtimes = mtimes
        clients = self._server.v4_clients()
        if clients is not None and clients != self._v4_clients:
            self._shared.record_v4_clients(self._shared.pnn, clients)
            self._v4_clients = clients


# -- private -----------------------------------------------------------------------------------


def _directory(event: ScriptEvent) -> Path:
    """The directory with a file for each recorded client. All users may read it."""
    return configured.paths(event).socket.with_name("nfs-clients")


def _lock(event: ScriptEvent) -> int | None:
    """Lock the pid file, which only one process can.

    Returns its descriptor, or None if another process has it.
    """
    path = configured.paths(event).socket.with_name("nfs-clients.pid")
    try:
        file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    except OSError as error:
        raise ServiceError(f"cannot open '{path}': {error.strerror}") from None
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(file)
        return None
    return file
