# SPDX-License-Identifier: GPL-3.0-or-later
"""Forks the agent's children, and makes each look like a program that was started for its task.

A child needs nothing more from the agent, so it goes on if the agent is killed or stopped.
"""

from __future__ import annotations

import ctypes
import logging
import os
import signal
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.runtime import log as node_log

log = logging.getLogger(__name__)

#: `arg_start` and `arg_end` among the fields of /proc/PID/stat that follow the name; see proc_pid_stat(5).
_COMMAND_LINE_FIELDS: Final = slice(45, 47)


def reap_from_now_on() -> None:
    """Reap each child that exits. If SIGCHLD were ignored, their CPU time would count for no process."""

    def reap(_number: int, _frame: object) -> None:
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass

    signal.signal(signal.SIGCHLD, reap)


def fork(main: Callable[[], None], *, keep: int = -1) -> int:
    """Run a function in a new session, with none of the agent's files but `keep`. Raises OSError."""
    pid = os.fork()
    if pid:
        return pid
    try:
        # Unlike the agent, a child needs the exit statuses of its children.
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        os.setsid()
        for file in map(int, os.listdir("/proc/self/fd")):
            if file > 2 and file != keep:
                with suppress(OSError):  # That of the listing is closed already.
                    os.close(file)
        main()
    except Exception:
        node_log.start("agent")
        log.exception("a child of the agent has failed")
    finally:
        os._exit(0)


def set_environment(environ: Mapping[str, str]) -> None:
    """Replace this process's environment."""
    os.environ.clear()
    os.environ.update(environ)


def set_name(name: str) -> None:
    """Set the name that `top` shows."""
    with suppress(OSError):
        Path("/proc/self/comm").write_text(name, encoding="ascii")


def set_title(title: str) -> None:
    """Overwrite the command line that `ps` shows, so that nobody takes a child for the agent."""
    fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
    start, end = map(int, fields[_COMMAND_LINE_FIELDS])
    size = end - start
    if size > 0:
        ctypes.memmove(start, os.fsencode(title)[: size - 1].ljust(size, b"\0"), size)


def has_namespaces_of(pid: int) -> bool:
    """Whether paths, addresses and pids mean the same to another process. Raises OSError."""
    kinds = ("mnt", "net", "pid", "uts")
    return all(os.path.samefile(f"/proc/{pid}/ns/{each}", f"/proc/self/ns/{each}") for each in kinds)


def copy_priority(pid: int) -> None:
    """Give this session the share of the CPU that the session of another process has.

    The daemon runs the events of a failover ahead of the file servers, and health checks beside them.
    Source: sched(7), "The autogroup feature".
    """
    with suppress(OSError, IndexError):
        nice = Path(f"/proc/{pid}/autogroup").read_bytes().split()[-1]
        if nice != b"0":
            Path("/proc/self/autogroup").write_bytes(nice)
