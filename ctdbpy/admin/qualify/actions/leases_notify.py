# SPDX-License-Identifier: GPL-3.0-or-later
"""What Samba may use if the file system supports it between nodes: leases and change notification.

Source: fcntl(2), F_SETLEASE; inotify(7).
"""

from __future__ import annotations

import errno
import fcntl
import select
import signal
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from ctdbpy.admin.qualify.actions.state import State
from ctdbpy.host.files.inotify import Inotify

_BREAK: Final = signal.SIGRTMIN + 1


def take_lease(state: State, *, file: str) -> bool:
    """Take a write lease, as smbd does for an oplock. False if the file system has none."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [_BREAK])
    fd = state.file(file)
    fcntl.fcntl(fd, fcntl.F_SETSIG, _BREAK)
    try:
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    except OSError as error:
        if error.errno in (errno.EINVAL, errno.EAGAIN, errno.EOPNOTSUPP):
            return False
        raise
    return True


def await_break(state: State, *, file: str, limit_s: float) -> bool:
    """Wait for a lease break, then release the lease. False on timeout."""
    is_asked = signal.sigtimedwait([_BREAK], limit_s) is not None
    fcntl.fcntl(state.file(file), fcntl.F_SETLEASE, fcntl.F_UNLCK)
    return is_asked


def open_file(state: State, *, file: str) -> None:
    """Open a file for writing. If another process has a lease, this waits until it is given back."""
    state.file(file)


def watch(state: State, *, path: str) -> None:
    """Watch a directory for new names."""
    state.watch = Inotify()
    state.watch.watch(Path(path))


def await_change(state: State, *, limit_s: float) -> bool:
    """Wait for a change in the directory that is watched."""
    assert state.watch is not None
    return bool(select.select([state.watch], [], [], limit_s)[0])


DEEDS: Final[Mapping[str, Callable[..., object]]] = {
    each.__name__: each for each in (take_lease, await_break, open_file, watch, await_change)
}
