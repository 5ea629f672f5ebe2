# SPDX-License-Identifier: GPL-3.0-or-later
"""Error handling for health checks: a check fails only if the service itself is at fault.

    the service is at fault       ServiceError             the event fails; the node is unhealthy
    the check itself is at fault  `tolerate_check_errors`  `ctdbctl status` warns; other checks continue
    there is no answer yet        `report_long_wait`       the check waits until the event times out

A node whose checks alone hang, or cannot run on its host, is compared with the others (docs/decisions/027).
So a cluster file system that stalls for all nodes moves no address.
"""

from __future__ import annotations

import errno
import fcntl
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CheckError, CtdbpyError
from ctdbpy.runtime.node import Node

#: Seconds after which a check reports what it is waiting for. All scripts of an event together have 30 s.
REPORT_WAIT_AFTER_S: Final = 10
_WATCH_INTERVAL_S: Final = 1.0
#: With these the host is at fault, and its servers meet them, too.
_HOST_ERRNOS: Final = (errno.EIO, errno.EROFS, errno.EUCLEAN, errno.EBADMSG, errno.ENOMEM, errno.ENFILE)


@contextmanager
def tolerate_check_errors(node: Node) -> Iterator[None]:
    """Run one check. If the check itself has an error, record a status warning and continue."""
    try:
        yield
    except CheckError as error:
        node.conditions.append(_describe(error, str(error)))
    except CtdbpyError:
        raise
    except Exception as error:  # A bug in a check says nothing about the service.
        text = f"cannot finish a check: {type(error).__name__}: {error}"
        node.conditions.append(_describe(error, text))


def _describe(error: BaseException | None, text: str) -> Condition:
    while error is not None:
        if isinstance(error, OSError) and error.errno in _HOST_ERRNOS:
            return codes.CHECK_CANNOT_RUN(error=text)
        error = error.__context__
    return codes.CHECK_FAILED(error=text)


@contextmanager
def report_long_wait(
    node: Node,
    describe: Callable[[], Condition],
    check_alive: Callable[[], None] = lambda: None,
    *,
    after_s: float = REPORT_WAIT_AFTER_S,
) -> Iterator[None]:
    """Let the block wait without a timeout. Only for the main thread.

    After `after_s` this prints what the block waits for, which the daemon quotes if the event times out. From
    then on it calls `check_alive` each second, which ends the wait by raising ServiceError if the service is
    dead.
    """
    is_reported = False

    def wake(_number: int, _frame: object) -> None:
        nonlocal is_reported
        check_alive()
        if not is_reported:
            is_reported = True
            node.report_wait(describe())
        signal.setitimer(signal.ITIMER_REAL, _WATCH_INTERVAL_S)

    old_handler = signal.signal(signal.SIGALRM, wake)
    signal.setitimer(signal.ITIMER_REAL, after_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, old_handler)


@contextmanager
def locked(path: Path, *, blocking: bool = True) -> Iterator[int]:
    """Lock a file for the block, and return its descriptor. Raises BlockingIOError unless `blocking`.

    A process that hangs in a file system survives SIGKILL, and keeps the lock. Later checks wait here,
    where they can be killed, so hanging processes do not pile up.
    """
    file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(file, fcntl.LOCK_EX | (0 if blocking else fcntl.LOCK_NB))
        yield file
    finally:
        os.close(file)


def is_locked(path: Path) -> bool:
    """Whether another process is inside `locked` for this file."""
    with suppress(BlockingIOError), locked(path, blocking=False):
        return False
    return True
