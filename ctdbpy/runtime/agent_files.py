# SPDX-License-Identifier: GPL-3.0-or-later
"""The directory of the node's agent, beside the daemon's socket, and how an agent gets started.

Only the daemon's user can enter that directory. Nothing here waits for the agent, which may be dead or hung.
"""

from __future__ import annotations

import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote

from ctdbpy.errors import CheckError
from ctdbpy.host.process import agent_calls
from ctdbpy.runtime import checks, commands
from ctdbpy.runtime.node import Node

_START_TIMEOUT_S: Final = 60


class AgentFiles:
    """The paths. call.c and `eventscripts/functions` know some of them, too."""

    def __init__(self, daemon_socket: Path) -> None:
        self.daemon_socket = daemon_socket
        self.directory = agent_calls.agent_directory(daemon_socket)
        #: The agent keeps this file locked.
        self.pid = self.directory / "pid"
        #: A new agent keeps this one locked, with its pid in it, until it serves.
        self.starting = self.directory / "starting"
        self.socket = self.directory / "socket"
        #: A link to the program that hands a command to the agent.
        self.call = self.directory / "call"
        #: Requests for jobs wait here, also while there is no agent.
        self.inbox = self.directory / "inbox"
        #: Exists from when the agent has not answered until one empties the inbox.
        self.unanswered = self.inbox / "unanswered"
        #: What the next agent needs in order to go on.
        self.jobs = self.directory / "jobs"
        #: The conditions of each job, for the health checks.
        self.conditions = self.directory / "conditions"

    @classmethod
    def of(cls, node: Node) -> AgentFiles:
        """Those of this node's daemon. Raises CheckError."""
        return cls(node.daemon_socket)

    @property
    def has_daemon(self) -> bool:
        """Whether a daemon of this user has started here. Otherwise there is no agent."""
        return self.daemon_socket.is_socket() and agent_calls.is_own(self.daemon_socket)

    @property
    def unanswered_s(self) -> float:
        """For how long no agent has been answering."""
        return _age_s(self.unanswered)

    def outcome(self, job: str) -> Path:
        """Where a job's process leaves its result."""
        return self.directory / quote(f"outcome.{job}", safe="")

    def lock(self, job: str) -> Path:
        """A job's process keeps this file locked."""
        return self.directory / quote(f"lock.{job}", safe="")

    def create(self) -> None:
        """Make the directories. Raises OSError and CheckError."""
        self.directory.mkdir(mode=0o700, exist_ok=True)
        if not agent_calls.is_own(self.directory):
            raise CheckError(f"cannot use '{self.directory}' for the agent: it belongs to another user")
        self.inbox.mkdir(exist_ok=True)


def ensure_agent(files: AgentFiles) -> None:
    """Start an agent unless one answers. The new one replaces one that hangs. Raises OSError, CheckError."""
    if not files.has_daemon:
        return
    files.create()
    if checks.is_locked(files.pid) and not files.unanswered.exists():
        return
    # Not `touch`, which would change the time.
    os.close(os.open(files.unanswered, os.O_WRONLY | os.O_CREAT, 0o600))
    if _age_s(files.starting) > _START_TIMEOUT_S or _is_stopped(files.starting):
        # If an agent still has this locked, it hangs in its start.
        files.starting.unlink(missing_ok=True)
    with suppress(BlockingIOError), checks.locked(files.starting, blocking=False) as lock:
        os.utime(lock)
        argv = [sys.executable, "-P", "-m", "ctdbpy.agent", str(files.daemon_socket), str(lock)]
        pid = commands.spawn_detached(argv, pass_fds=[lock])
        os.write(lock, b"%10d" % pid)


def start_without_agent(files: AgentFiles, job: str, arguments: list[str]) -> None:
    """Start a job in a new interpreter, unless it runs. This writes no data. Raises OSError, CheckError."""
    if not checks.is_locked(files.lock(" ".join([job, *arguments]))):
        commands.spawn_detached([sys.executable, "-P", "-m", "ctdbpy.agent.run_job", job, *arguments])


def _is_stopped(starting: Path) -> bool:
    """Whether a signal has stopped the agent that was started last, before it could serve."""
    try:
        status = Path(f"/proc/{int(starting.read_bytes())}/stat").read_bytes()
    except (OSError, ValueError):
        return False
    return status.rpartition(b")")[2].split()[0] == b"T"


def _age_s(path: Path) -> float:
    try:
        return time.time() - path.stat().st_mtime
    except FileNotFoundError:
        return 0.0
