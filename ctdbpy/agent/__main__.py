# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m ctdbpy.agent SOCKET LOCK`: be the agent of the daemon at SOCKET, unless one answers.

`runtime.agent_files.ensure_agent` starts this. LOCK is an open file that keeps it from starting
another agent meanwhile.
"""

from __future__ import annotations

import fcntl
import logging
import os
import signal
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.agent import calls, children, modules
from ctdbpy.runtime import log as node_log
from ctdbpy.runtime import subjects
from ctdbpy.runtime.agent_files import AgentFiles
from ctdbpy.runtime.declarations import Job
from ctdbpy.waiting import attempts

log = logging.getLogger("ctdbpy.agent")

#: An agent that leaves its inbox alone for so long hangs. Killing one that is only slow does no harm.
_HUNG_AFTER_S: Final = 3.0
_POLL_INTERVAL_S: Final = 0.05


def main() -> int:
    """Returns the exit status."""
    daemon_socket, starting_lock = sys.argv[1:]
    files = AgentFiles(Path(daemon_socket))
    os.chdir("/")
    node_log.start("agent")
    try:
        with socket.socket(socket.AF_UNIX) as daemon:
            if daemon.connect_ex(daemon_socket) == 0 and _is_beside(daemon) and _take_over(files):
                _serve(files, daemon, int(starting_lock))
    except Exception:
        log.exception("the agent has failed; the next health check starts another")
        return 1
    return 0


def _is_beside(daemon: socket.socket) -> bool:
    """False in a login or a container in which a script was run by hand. No job must run there."""
    pid, _uid = calls.peer_of(daemon)
    try:
        has_same_cgroup = Path(f"/proc/{pid}/cgroup").read_bytes() == Path("/proc/self/cgroup").read_bytes()
        return has_same_cgroup and children.has_namespaces_of(pid)
    except OSError:
        return pid != 0  # The kernel gives 0 for a process outside of this pid namespace.


def _take_over(files: AgentFiles) -> bool:
    """Lock the pid file for this process's life. Returns False if another agent has it, and works."""
    pid_file = os.open(files.pid, os.O_RDWR | os.O_CREAT, 0o600)
    # Poll, because a lock and the deletion of a file cannot be waited for together.
    for _ in attempts(_POLL_INTERVAL_S, _HUNG_AFTER_S):
        with suppress(BlockingIOError):
            fcntl.flock(pid_file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            break
        if not files.unanswered.exists():
            return False
    else:
        hung = int(files.pid.read_bytes())
        log.warning("killing the agent with pid %d, which has not answered for %g s", hung, _HUNG_AFTER_S)
        with suppress(ProcessLookupError):
            os.kill(hung, signal.SIGKILL)
        fcntl.flock(pid_file, fcntl.LOCK_EX)
    files.pid.write_text(f"{os.getpid()}\n", encoding="ascii")
    return True


def _serve(files: AgentFiles, daemon: socket.socket, starting_lock: int) -> None:
    children.set_name("ctdbpy-agent")
    version = modules.installed_version()
    # Imported here, because that takes a second, and is wasted if the other agent works.
    from ctdbpy.agent.loop import Agent

    modules.load()
    agent = Agent(
        files, daemon, subjects.declared(Job), is_outdated=lambda: modules.installed_version() != version
    )
    os.ftruncate(starting_lock, 0)
    os.close(starting_lock)
    log.info("the agent has started")
    agent.run()


if __name__ == "__main__":
    sys.exit(main())
