# SPDX-License-Identifier: GPL-3.0-or-later
"""Hands a job from the helper of a dead daemon to the helper of the next one, so that only one does it.

The helper that has the job holds a POSIX lock on a local file. The kernel names the holder, and releases the
lock when it exits. The holder's children do not inherit it.
"""

from __future__ import annotations

import fcntl
import os
import select
import signal
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy import syscalls
from ctdbpy.errors import HostError
from ctdbpy.host.process.pidfile import find_holder
from ctdbpy.waiting import readable

#: A killed process may still finish a write. One that hangs in the kernel for longer is left behind.
KILL_TIMEOUT_S: Final = 2.0


def take_over(path: Path, daemon: socket.socket, *, grace_s: float = 0.0) -> bool:
    """End the process that holds this file, and hold it until this process exits. Raises HostError.

    daemon: The socket to this helper's daemon. If that has exited, the holder may be this helper's successor.
    It is then left alone, and the result is False.
    grace_s: How long the holder may take to finish its work, before it is killed.
    """
    try:
        if (pid := find_holder(path)) is not None:
            if _is_closed(daemon):
                return False
            _end_holder(path, pid, grace_s)
            path.unlink(missing_ok=True)  # A process that hangs keeps its lock.
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        raise HostError(f"cannot lock '{path}': {error.strerror}") from error
    return True


def _end_holder(path: Path, pid: int, grace_s: float) -> None:
    with suppress(ProcessLookupError):
        pidfd = syscalls.pidfd_open(pid)
        try:
            if find_holder(path) != pid:
                return  # It has exited, and another process may have got its pid.
            if grace_s:
                syscalls.pidfd_send_signal(pidfd, signal.SIGCONT)
            if not readable([pidfd], grace_s):
                syscalls.pidfd_send_signal(pidfd, signal.SIGKILL)
                readable([pidfd], KILL_TIMEOUT_S)
        finally:
            os.close(pidfd)


def _is_closed(connection: socket.socket) -> bool:
    """True if the other end is closed, even if data is left to read."""
    poll = select.poll()
    poll.register(connection, select.POLLRDHUP)
    return bool(poll.poll(0))
