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
import sys
import threading
import time
from pathlib import Path
from typing import Final

from ctdbpy.client.connection import NoDaemon
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.host.files.inotify import Inotify
from ctdbpy.services.nfs.events import is_forwarding
from ctdbpy.services.nfs.locking import statd_callout
from ctdbpy.services.nfs.locking.status_relay import StatusRelay
from ctdbpy.services.nfs.servers import Server, server_of
from ctdbpy.services.nfs.shared_state import Records
from ctdbpy.services.runtime import addresses, commands, configured
from ctdbpy.services.runtime.event import Event

#: How long to wait before a retry, after an error or while a directory is missing.
_AGAIN_S: Final = 2.0
_LIMIT_S: Final = 10.0
_PAUSE_MS: Final = 5
#: How long these are cached: which directories to watch, which node is the lock node, and
#: which public addresses are here.
_KEPT_S: Final = 1.0
_NOTED_MAX: Final = 100_000


def start(event: Event) -> None:
    """Start the process unless it runs already. Raises ServiceError."""
    if not configured.paths(event).socket.exists():
        return  # The daemon does not run, so no client can be recorded.
    lock = _lock(event)
    if lock is not None:
        os.close(lock)
        commands.leave_running([sys.executable, "-P", "-m", "ctdbpy.services", "statd", "watch"])


def run(event: Event) -> None:
    """Record clients until the daemon exits. Raises ClientError if the daemon cannot be reached."""
    lock = _lock(event)
    if lock is None:
        return
    os.ftruncate(lock, 0)
    os.write(lock, b"%d\n" % os.getpid())
    with Records(event, limit_s=_LIMIT_S) as records:
        threading.Thread(target=StatusRelay(event).work, daemon=True).start()
        watcher = Watcher(event, server_of(event), records)
        while watcher.work():
            pass


class Watcher:
    """Knows which clients are recorded, and which directories to watch.

    Files come and go all the time while a client takes and releases one lock after another. So each change
    costs only a directory listing, and slower lookups are cached for `_CACHE_TTL_S`.
    """

    def __init__(self, event: Event, server: Server, records: Records) -> None:
        self._event = event
        self._server = server
        self._records = records
        self._inotify = Inotify()
        self._end = select.poll()
        self._end.register(records, select.POLLIN)
        self._poll = select.poll()
        self._poll.register(self._inotify, select.POLLIN)
        self._poll.register(records, select.POLLIN)
        self._refresh_s = 0.0
        self._watched = Path()
        self._places_4: list[Path] = []
        #: What a client's record depends on: the lock node's epoch and the addresses here. If it changes,
        #: clients are recorded again.
        self._context: tuple[object, ...] = ()
        self._noted: dict[str, tuple[object, ...]] = {}
        self._stamps_4: list[int] = []
        self._clients_4: set[str] | None = None
        shutil.rmtree(_directory(event), ignore_errors=True)
        _directory(event).mkdir(parents=True)

    def work(self) -> bool:
        """Record new clients, then wait for the next change. Returns False when the daemon has exited."""
        # Check again soon after a change, because the cached values may have been out of date.
        again_s: float | None = _KEPT_S
        try:
            self._inotify.clear()
            is_quiet = self._refresh()
            self._note()
            self._note_4()
            if is_quiet:
                again_s = None
        except NoDaemon:
            return False
        except (CtdbpyError, OSError):
            again_s = _AGAIN_S
        if self._end.poll(_PAUSE_MS):
            return False
        self._poll.poll(None if again_s is None else again_s * 1000)
        return not self._end.poll(0)

    def _refresh(self) -> bool:
        """Find the directories to watch, and what records depend on.

        Returns False if the cached values were used, or if a directory is missing.
        """
        now_s = time.monotonic()
        if now_s < self._refresh_s:
            return False
        self._watched = self._server.statd_directory() / "sm"
        self._places_4 = self._server.records_4()
        is_all = [self._inotify.watch(place) for place in (self._watched, *self._places_4)]
        epoch = self._records.epoch() if is_forwarding(self._event) else 0
        self._context = (epoch, *addresses.hosted(self._event))
        self._stamps_4.clear()
        self._refresh_s = time.monotonic() + _KEPT_S
        # A directory may have been made before its parent was watched.
        return all(is_all) and self._places_4 == self._server.records_4()

    def _note(self) -> None:
        """Record clients that hold NFSv3 locks."""
        try:
            files = os.listdir(self._watched)
        except FileNotFoundError:
            return
        # rpc.statd first writes each file under a name that ends with ".new".
        new = {name for name in files if self._noted.get(name) != self._context and not name.endswith(".new")}
        if not new:
            return
        watched: dict[str, float] = {}
        read = []
        for name in new:
            # A file may be gone before it is read. Its client is recorded when it gets its next lock.
            if found := self._server.watched([name]):
                watched |= found
                read.append(name)
        if not watched:
            return
        statd_callout.note_watched(self._event, self._records, watched)
        if len(self._noted) > _NOTED_MAX:
            self._noted.clear()
        self._noted.update(dict.fromkeys(read, self._context))
        for client in watched:
            (_directory(self._event) / client).touch()

    def _note_4(self) -> None:
        stamps = [place.stat().st_mtime_ns for place in self._places_4 if place.exists()]
        if not self._places_4 or stamps == self._stamps_4:
            return
        self._stamps_4 = stamps
        clients = self._server.clients_4()
        if clients is not None and clients != self._clients_4:
            self._records.note_version_4(self._records.pnn, clients)
            self._clients_4 = clients


# -- private -----------------------------------------------------------------------------------


def _directory(event: Event) -> Path:
    """The directory with a file for each recorded client. All users may read it."""
    return configured.paths(event).socket.with_name("nfs-clients")


def _lock(event: Event) -> int | None:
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
