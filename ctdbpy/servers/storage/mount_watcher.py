# SPDX-License-Identifier: GPL-3.0-or-later
"""The one process of a node that waits for changes of the mounts, and passes each on to the file servers.

The next `monitor` event would be seconds late, and does not reach a script if an earlier one fails. Each
server gets its event in a child process, with its own script's options. So one that hangs delays no other.
"""

from __future__ import annotations

import logging
import os
import select
import socket
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NoReturn

from ctdbpy import syscalls
from ctdbpy.config.schema import mounts
from ctdbpy.errors import CheckError, CtdbpyError
from ctdbpy.runtime import jobs, options, subjects
from ctdbpy.runtime.declarations import Service
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Marker, StateFile
from ctdbpy.servers.storage.subject import WATCH_MOUNTS

log = logging.getLogger(__name__)

#: The event for a change of the mounts. No daemon sends it. If it fails, it is repeated.
EVENT: Final = "watch-mounts"
#: The watcher ends. After a downgrade, it is the last process that knows how shares were closed.
END_EVENT: Final = "watch-ended"
SCRIPTS: Final = {"samba": "50.samba", "nfs": "60.nfs", "iscsi": "70.iscsi"}
_OPTION_PREFIX: Final = "CTDB"
_RETRY_MS: Final = 1000

#: The options of each service that wants the event. On a full disk, the file is empty.
_OPTIONS: Final = StateFile("shares/{}/watched", dict[str, str])
_WATCHED: Final = Marker("shares/{}/watched")
_REPEAT: Final = Marker("shares/{}/repeat")
_FILES: Final = StateFile("shares/{}/watched-files", list[str])


def follow(node: Node, service: str, *, needs_watcher: bool = True) -> None:
    """Have a service get EVENT, with the options of this node. needs_watcher: start one if none runs."""
    own = {name: value for name, value in node.environ.items() if name.startswith(_OPTION_PREFIX)}
    try:
        _OPTIONS.of(service).write(node, own)
    except CheckError:
        _WATCHED.of(service).set(node)
    if needs_watcher:
        jobs.follow(node, WATCH_MOUNTS)


def repeat_soon(node: Node, service: str) -> None:
    """Have a service get EVENT in a second, even if no mount changes."""
    _REPEAT.of(service).set(node)


def watch_files(node: Node, service: str, paths: Collection[str]) -> None:
    """Have a service also get EVENT within a second after one of these files has changed."""
    local = [path for path in paths if (mount := mounts.mount_of(path)) and mount.is_disk]
    _FILES.of(service).try_write(node, local)


def watch(node: Node) -> None:
    """The job. It ends with the daemon, or when no file server's script is enabled."""
    for service in SCRIPTS:
        subjects.find(Service, service).handler()  # Imported now, before a downgrade can remove the code.
    servers = [_Server(node, service) for service in SCRIPTS]
    with socket.socket(socket.AF_UNIX) as daemon, mounts.MOUNTS.open("rb") as table:
        daemon.connect(str(node.daemon_socket))
        while any(map(node.is_enabled, SCRIPTS.values())):
            poll = select.poll()
            poll.register(daemon, select.POLLRDHUP)
            poll.register(table, select.POLLPRI)
            for server in servers:
                server.start_if_due()
                if server.pidfd is not None:
                    poll.register(server.pidfd, select.POLLIN)

            ready = dict(poll.poll(_RETRY_MS))
            if daemon.fileno() in ready:
                break
            for server in servers:
                if server.pidfd in ready:
                    server.reap()
                if table.fileno() in ready or (not ready and server.wants_event()):
                    server.is_due = True
    for server in servers:
        if os.fork() == 0:
            _handle_in_child(node, server.service, END_EVENT)


@dataclass(slots=True)
class _Server:
    """The events of one service. pid, pidfd: of the child that handles one now."""

    node: Node
    service: str
    is_due: bool = True
    needs_retry: bool = False
    pid: int = 0
    pidfd: int | None = None
    changed_ns: list[int] = field(default_factory=list)

    def wants_event(self) -> bool:
        """Whether there is another reason than the mounts."""
        before_ns, self.changed_ns = self.changed_ns, []
        for path in _FILES.of(self.service).read(self.node) or ():
            with suppress(OSError):
                self.changed_ns.append(os.stat(path).st_ctime_ns)
        return self.needs_retry or self.changed_ns != before_ns or _REPEAT.of(self.service).exists(self.node)

    def start_if_due(self) -> None:
        if not self.is_due or self.pidfd is not None:
            return
        if _WATCHED.of(self.service).exists(self.node) and self.node.is_enabled(SCRIPTS[self.service]):
            self.is_due = self.needs_retry = False
            with suppress(OSError):  # The node's own disk may be read-only.
                _REPEAT.of(self.service).delete(self.node)
            self.pid = os.fork()
            if self.pid == 0:
                _handle_in_child(self.node, self.service, EVENT)
            self.pidfd = syscalls.pidfd_open(self.pid)

    def reap(self) -> None:
        assert self.pidfd is not None
        os.close(self.pidfd)
        self.pidfd = None
        self.needs_retry = os.waitpid(self.pid, 0)[1] != 0


def _handle_in_child(watcher: Node, service: str, event_name: str) -> NoReturn:
    status = 1
    try:
        environ = watcher.environ
        if saved := _OPTIONS.of(service).read(watcher):
            others = {name: value for name, value in environ.items() if not name.startswith(_OPTION_PREFIX)}
            environ = others | saved
        with options.exported(Node.from_environment(environ)) as node:
            subjects.find(Service, service).run(node, Event(event_name))
        status = 0
    except (CtdbpyError, OSError):
        pass  # `monitor` reports it.
    except Exception:
        log.exception("cannot guard the mounts of %s", SCRIPTS[service])
    finally:
        os._exit(status)
