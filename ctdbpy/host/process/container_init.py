# SPDX-License-Identifier: GPL-3.0-or-later
"""Process 1 of a container: passes signals on to the daemon, and reaps what event scripts leave behind.

The daemon runs as its child, for two reasons. Cluster lock helpers exit when their parent is process 1,
because they conclude that the daemon has died. And orphans remain zombies unless process 1 reaps them.
"""

from __future__ import annotations

import os
import signal
import time
from typing import Final, NoReturn

#: How long the daemon's helpers may run after it exits, to tell other nodes and to remove public addresses.
HELPERS_EXIT_TIMEOUT_S: Final = 2.0

#: Signals that are not passed on: the kernel sends them because of this process itself.
_NOT_FORWARDED: Final = frozenset(
    {
        signal.SIGKILL,
        signal.SIGSTOP,
        signal.SIGCHLD,
        signal.SIGSEGV,
        signal.SIGBUS,
        signal.SIGFPE,
        signal.SIGILL,
        signal.SIGTRAP,
        signal.SIGSYS,
        signal.SIGPIPE,
    }
)


def fork_if_pid_1() -> None:
    """If this is process 1, fork: the child returns, and the parent acts as init. Otherwise do nothing.

    Call this before threads, locks and sockets exist.
    """
    if os.getpid() != 1:
        return
    forwarded = signal.valid_signals() - _NOT_FORWARDED
    old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, forwarded | {signal.SIGCHLD})
    child = os.fork()
    if child == 0:
        signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)
        return
    _run_init(child, forwarded)


def _run_init(child: int, forwarded: set[signal.Signals]) -> NoReturn:
    code: int | None = None
    until_s = 0.0
    while True:
        status, others_live = _reap(child)
        if status is not None:
            code = status
            until_s = time.monotonic() + HELPERS_EXIT_TIMEOUT_S
        left_s = until_s - time.monotonic()
        if code is not None and (not others_live or left_s <= 0):
            os._exit(code)
        if code is not None:
            signal.sigtimedwait({signal.SIGCHLD}, left_s)
        elif (number := signal.sigwait(forwarded | {signal.SIGCHLD})) != signal.SIGCHLD:
            os.kill(child, number)


def _reap(daemon: int) -> tuple[int | None, bool]:
    """Reap ended processes. Returns the daemon's exit code or None, and whether any process is left."""
    code = None
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return code, False
        if pid == 0:
            return code, True
        if pid == daemon:
            exit_code = os.waitstatus_to_exitcode(status)
            # The exit code that a shell gives after a signal.
            code = exit_code if exit_code >= 0 else 128 - exit_code
