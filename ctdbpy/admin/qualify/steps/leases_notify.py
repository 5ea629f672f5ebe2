# SPDX-License-Identifier: GPL-3.0-or-later
"""What Samba may use if the file system supports it between nodes: leases and change notification.

Source: fcntl(2), F_SETLEASE; inotify(7).
"""

from __future__ import annotations

import errno
import fcntl
import select
import signal
from pathlib import Path
from typing import Final

from ctdbpy.admin.qualify.steps.state import AgentState
from ctdbpy.host.files.inotify import Inotify

_BREAK_SIGNAL: Final = signal.SIGRTMIN + 1


def take_lease(state: AgentState, *, file: str) -> bool:
    """Take a write lease, as smbd does for an oplock. False if the file system has none."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [_BREAK_SIGNAL])
    fd = state.file(file)
    fcntl.fcntl(fd, fcntl.F_SETSIG, _BREAK_SIGNAL)
    try:
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    except OSError as error:
        if error.errno in (errno.EINVAL, errno.EAGAIN, errno.EOPNOTSUPP):
            return False
        raise
    return True


def await_break(state: AgentState, *, file: str, limit_s: float) -> bool:
    """Wait for a lease break, then release the lease. False on timeout."""
    is_broken = signal.sigtimedwait([_BREAK_SIGNAL], limit_s) is not None
    fcntl.fcntl(state.file(file), fcntl.F_SETLEASE, fcntl.F_UNLCK)
    return is_broken


def open_file(state: AgentState, *, file: str) -> None:
    """Open a file for writing. If another process has a lease, this waits until it is given back."""
    state.file(file)


def watch(state: AgentState, *, path: str) -> None:
    """Watch a directory for new names."""
    state.watch = Inotify()
    state.watch.watch(Path(path))


def await_change(state: AgentState, *, limit_s: float) -> bool:
    """Wait for a change in the directory that is watched."""
    assert state.watch is not None
    return bool(select.select([state.watch], [], [], limit_s)[0])
