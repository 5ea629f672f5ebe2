# SPDX-License-Identifier: GPL-3.0-or-later
"""The agent's one thread. It only accepts, forks and keeps books: whatever can block runs in a child."""

from __future__ import annotations

import logging
import os
import socket
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from ctdbpy.agent import calls, children
from ctdbpy.agent.job_runner import JobRunner
from ctdbpy.errors import CtdbpyError
from ctdbpy.host.files.inotify import Inotify
from ctdbpy.runtime import supervisor
from ctdbpy.runtime.agent_files import AgentFiles
from ctdbpy.runtime.declarations import Job
from ctdbpy.runtime.log import NOTICE
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import identify
from ctdbpy.waiting import readable

log = logging.getLogger(__name__)

#: The scripts of an older release never call, so the agent also looks by itself whether it is outdated.
_WAKE_INTERVAL_S: Final = 5.0
_READ_BYTES: Final = 1 << 16


class Agent:
    """Serves one daemon. Creating it raises OSError.

    daemon: a connection to that. is_outdated: whether other code is installed than this process has loaded.
    """

    def __init__(
        self,
        files: AgentFiles,
        daemon: socket.socket,
        jobs: Iterable[Job],
        is_outdated: Callable[[], bool],
    ) -> None:
        self._files = files
        self._daemon = daemon
        self._is_outdated = is_outdated
        children.reap_from_now_on()
        daemon_pid, _uid = calls.peer_of(daemon)
        children.copy_priority(daemon_pid)
        self._runner = JobRunner(files, jobs, identify(daemon_pid), self._request_check)
        self._inbox = Inotify()
        self._inbox.watch(files.inbox)
        self._listener = _listen(files)
        self._runner.poll(())

    def run(self) -> None:
        """Serve until the daemon exits or the package is replaced. Jobs that run then go on."""
        while True:
            ready = self._wait()
            if self._daemon in ready and self._has_daemon_ended():
                self._files.conditions.unlink(missing_ok=True)
                return
            if self._is_outdated():
                log.log(NOTICE, "the agent exits, because its package has been replaced")
                return
            if self._listener in ready:
                self._accept()
            if ready != [self._listener]:
                self._inbox.clear()
                self._runner.poll(ready)

    def _wait(self) -> list[socket.socket | Inotify | int]:
        files: list[socket.socket | Inotify | int] = [self._daemon, self._listener, self._inbox]
        files += self._runner.pidfds
        return readable(files, min(self._runner.deadline_s - time.monotonic(), _WAKE_INTERVAL_S))

    def _has_daemon_ended(self) -> bool:
        try:
            return not self._daemon.recv(_READ_BYTES)
        except ConnectionError:
            return True

    def _accept(self) -> None:
        """A caller whose connection is closed runs its command itself, with its own rights."""
        try:
            with self._listener.accept()[0] as connection:
                pid, uid = calls.peer_of(connection)
                if uid == os.geteuid():
                    children.fork(partial(calls.serve, connection, pid), keep=connection.fileno())
        except OSError as error:
            log.warning("cannot start a worker: %s", error.strerror)

    def _request_check(self) -> None:
        """The status then shows a job's result at once, and not only after the next health check."""

        def request() -> None:
            with suppress(CtdbpyError):
                supervisor.request_check(Node.from_environment(os.environ))

        with suppress(OSError):
            children.fork(request)


def _listen(files: AgentFiles) -> socket.socket:
    files.socket.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(str(files.socket))
    listener.listen()
    # A script may be about to run the last agent's link, so there is always one.
    link = files.call.with_suffix(".new")
    link.unlink(missing_ok=True)
    link.symlink_to(Path(__file__).with_name("call"))
    link.rename(files.call)
    return listener
