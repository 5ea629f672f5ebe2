# SPDX-License-Identifier: GPL-3.0-or-later
"""NFSv3 locks at this node's own NFS server."""

from __future__ import annotations

import errno
import os
import socket
import time
from contextlib import suppress
from functools import reduce
from typing import Final

from ctdbpy.admin.qualify.steps.state import AgentState
from ctdbpy.errors import ServiceError
from ctdbpy.net.rpc.nfs3 import Nfs3Client, NlmLock, NlmStatus

_CLIENT: Final = Nfs3Client("127.0.0.1", is_privileged=True)
_RETRY_S: Final = 0.5


def nfs_open(state: AgentState, *, export: str, names: list[str]) -> None:
    """Find the file for the other steps, by its path below an export."""
    try:
        file = reduce(_CLIENT.lookup, names, _CLIENT.mount(export))
    except ServiceError as error:
        raise OSError(0, str(error)) from None
    state.nfs_lock = NlmLock(file, f"qualify {socket.gethostname()} {os.getpid()}")


def nfs_lock(state: AgentState, *, limit_s: float, waits: bool = False) -> bool:
    """Ask for the lock until the server grants or denies it. With `waits`, retry after a denial."""
    assert state.nfs_lock is not None
    deadline_s, reason = time.monotonic() + limit_s, "no time is left"
    while time.monotonic() < deadline_s:
        try:
            status = _CLIENT.lock(state.nfs_lock)
        except ServiceError as error:  # The server may wait for its file system, or restart.
            reason = str(error)
        else:
            if status is NlmStatus.GRANTED or (status is NlmStatus.DENIED and not waits):
                return status is NlmStatus.GRANTED
            reason = "the lock is held" if status is NlmStatus.DENIED else "the server is in a grace period"
        time.sleep(_RETRY_S)
    raise OSError(errno.ETIMEDOUT, reason)


def nfs_wait(state: AgentState, *, limit_s: float) -> None:
    """Wait until the lock can be taken."""
    deadline_s = time.monotonic() + limit_s
    # The first request may wait inside the server from before its grace period. The second one counts.
    for _ in range(2):
        try:
            nfs_lock(state, limit_s=deadline_s - time.monotonic(), waits=True)
        finally:
            nfs_unlock(state)


def nfs_unlock(state: AgentState) -> None:
    """Release the lock, which would outlive this process."""
    if state.nfs_lock is not None:
        with suppress(ServiceError):
            _CLIENT.unlock(state.nfs_lock)
