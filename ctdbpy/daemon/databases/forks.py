# SPDX-License-Identifier: GPL-3.0-or-later
"""Client of the fork server (`store.workers.fork_server`), which starts and kills workers and waiters."""

from __future__ import annotations

import itertools
import logging
import os
import socket
from contextlib import suppress
from functools import partial

from ctdbpy.daemon.processes.helper_process import HelperProcess, HelperSocket
from ctdbpy.errors import HostError
from ctdbpy.host.process.children import Children
from ctdbpy.store.workers.fork_ipc import COMMAND, STARTED, ForkCommand

log = logging.getLogger("ctdbpy.daemon")


class ForkedProcess(HelperSocket):
    """A child of the fork server. It can be sent requests at once, before it runs."""

    #: 0 until the fork server has reported it.
    pid = 0
    #: It gets the nice value of the daemon, and so do the children that it starts later.
    is_urgent = False


class ForkServerClient:
    """Starts the fork server on demand, also after it has exited."""

    def __init__(self, children: Children) -> None:
        self._children = children
        self._server: HelperProcess | None = None
        self._received = bytearray()
        self._ids = itertools.count(1)
        self._running: dict[int, ForkedProcess] = {}

    @property
    def pid(self) -> int:
        """The process id of the fork server, which is the process group of its children; 0 without one."""
        return 0 if self._server is None else self._server.pid

    def start(self, command: ForkCommand) -> ForkedProcess:
        """Start a worker or a waiter. Stop it with `close(kill=True)`. Raises HostError."""
        if self._server is None:
            self._server = HelperProcess(self._children, "ctdbpy.store.workers.fork_server")
            self._server.listen(self._on_data, self._on_exit)
        try:
            ours, theirs = socket.socketpair()
        except OSError as error:
            raise HostError(f"cannot start a {command.name.lower()}: {error.strerror}") from error
        ours.setblocking(False)
        child_id = next(self._ids)
        with theirs:
            self._server.send_fds(COMMAND.pack(child_id, command), [theirs.fileno()])
        process = self._running[child_id] = ForkedProcess(ours, partial(self._kill, child_id))
        return process

    def stop(self) -> None:
        """Make the fork server kill its children and exit."""
        if self._server is not None:
            self._server.close(kill=False)

    def _kill(self, child_id: int) -> None:
        if self._running.pop(child_id, None) is not None and self._server is not None:
            self._server.send(COMMAND.pack(child_id, ForkCommand.KILL))

    def _on_data(self, data: bytes) -> None:
        self._received += data
        while len(self._received) >= STARTED.size:
            child_id, pid = STARTED.unpack_from(self._received)
            del self._received[: STARTED.size]
            if child_id in self._running:
                self._running[child_id].pid = pid
                if self._running[child_id].is_urgent:
                    # The pid cannot be reused yet: the fork server reaps a child only after KILL.
                    with suppress(OSError):
                        os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, 0))

    def _on_exit(self, reason: str) -> None:
        assert self._server is not None, "only a running server is listened to"
        log.warning(
            "fork server (process %d) is lost with all workers and waiters: %s", self._server.pid, reason
        )
        self._server.close(kill=True)
        self._server = None
        self._received.clear()
        self._running.clear()
