# SPDX-License-Identifier: GPL-3.0-or-later
"""Cluster mutex helpers with CTDB's names, for `cluster lock = !PROGRAM ARGUMENTS` in ctdbpyd or ctdbd.

    python -m ctdbpy.system.lock_programs fcntl FILE
    python -m ctdbpy.system.lock_programs rados CLUSTER USER POOL OBJECT [SECONDS] [-n NAMESPACE] [-R]

The program writes 0 (it holds the lock), 1 (another node holds it) or 3 (error) to standard output. It holds
the lock until it gets SIGTERM or its parent exits. Error texts go to standard error, which the daemon logs.

Source: cluster_mutex_helper.txt of ctdb's documentation.
"""

from __future__ import annotations

import getopt
import importlib
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from ctdbpy import syscalls
from ctdbpy.daemon.helpers import lock_helper
from ctdbpy.waiting import readable

HELD: Final = "0"
CONTENDED: Final = "1"
FAILED: Final = "3"

#: How often to check that the lock file was not removed or replaced.
CHECK_INTERVAL_S: Final = 5.0
#: RADOS drops a lock that was not renewed for this time. The command line can give another one.
RADOS_LOCK_TTL_S: Final = 10
#: Without a renewal, exit after this fraction of the duration, so that the daemon can stop serving first.
SAFE_FRACTION: Final = 0.9
#: How long Ceph may take for its first answer.
CONNECT_TIMEOUT_S: Final = 30.0

_FLAG_RENEW: Final = 1  # LIBRADOS_LOCK_FLAG_RENEW
_RADOS_LOCK_NAME: Final = "ctdb_reclock_mutex"


class Contended(Exception):
    """Another node holds the lock."""


class LockError(Exception):
    """The lock cannot be taken, or was lost."""


#: A function to call while the lock is held, and the interval in seconds. It raises LockError if the lock is
#: lost.
Renewal = tuple[float, Callable[[], None]]


@contextmanager
def hold_file(path: str) -> Iterator[Renewal]:
    """Hold an fcntl lock on the file's first byte, as both daemons do. Raises Contended and LockError."""
    try:
        fd = lock_helper.acquire(path)
    except lock_helper.LockFileError as failure:
        raise LockError(str(failure)) from None
    if fd is None:
        raise Contended
    status = os.fstat(fd)

    def check() -> None:
        # Do not open the file here: closing any of its descriptors would release this process's lock.
        try:
            found = os.stat(path)
        except OSError as error:
            raise LockError(f"lock file '{path}' is lost: {error.strerror}") from None
        if (found.st_dev, found.st_ino) != (status.st_dev, status.st_ino):
            raise LockError(f"lock file '{path}' is another file now: the locked one was removed or replaced")

    yield CHECK_INTERVAL_S, check


class _Deadline:
    """Exits the process at a deadline. librados calls block forever if Ceph cannot be reached."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._timer: threading.Timer | None = None

    def set(self, in_s: float | None) -> None:
        """Replace the deadline. None cancels it."""
        if self._timer is not None:
            self._timer.cancel()
        if in_s is not None:
            if in_s <= 0:
                self._exit()
            self._timer = threading.Timer(in_s, self._exit)
            self._timer.daemon = True
            self._timer.start()

    def _exit(self) -> None:
        try:
            sys.stderr.write(f"{self._text}\n")
            _write_status(FAILED)
        finally:
            os._exit(1)


@contextmanager
def hold_object(
    cluster: str, user: str, pool: str, name: str, duration_s: int = RADOS_LOCK_TTL_S, namespace: str = ""
) -> Iterator[Renewal]:
    """Hold an exclusive lock on a RADOS object, and renew it. Raises Contended and LockError.

    If renewal fails, the process exits before the lock expires and another node can acquire it.
    """
    try:
        rados: Any = importlib.import_module("rados")
    except ImportError:
        raise LockError("cannot talk to Ceph: Python has no module 'rados'; install python3-rados") from None
    deadline = _Deadline(f"cannot lock RADOS object '{name}' of pool '{pool}': Ceph does not answer in time")
    deadline.set(CONNECT_TIMEOUT_S)
    try:
        with (
            rados.Rados(name=user, clustername=cluster, conffile="") as connection,
            connection.open_ioctx(pool) as ioctx,
        ):
            ioctx.set_namespace(namespace)

            def lock(flags: int) -> None:
                duration, requested_s = duration_s or None, time.monotonic()
                ioctx.lock_exclusive(
                    name, _RADOS_LOCK_NAME, _RADOS_LOCK_NAME, "CTDB cluster lock", duration, flags
                )
                deadline.set(requested_s + duration * SAFE_FRACTION - time.monotonic() if duration else None)

            try:
                lock(0)
            except (rados.ObjectExists, rados.ObjectBusy):
                raise Contended from None
            try:
                yield (duration_s / 4 or CHECK_INTERVAL_S), lambda: lock(_FLAG_RENEW)
            finally:
                ioctx.unlock(name, _RADOS_LOCK_NAME, _RADOS_LOCK_NAME)
    except rados.Error as error:
        raise LockError(f"cannot lock RADOS object '{name}' of pool '{pool}': {error}") from None


def main(argv: Sequence[str] | None = None) -> int:
    """Take one lock and hold it. Returns the exit code."""
    parent = os.getppid()
    if parent == 1:
        # The parent is now process 1, so the daemon that wanted the lock has exited.
        return 1
    parent_pidfd = syscalls.pidfd_open(parent)
    wakeup_read, wakeup_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(wakeup_write)
    signal.signal(signal.SIGTERM, lambda _number, _frame: None)
    try:
        with _lock_from_args(list(sys.argv[1:] if argv is None else argv)) as (interval_s, renew):
            _write_status(HELD)
            while not readable([parent_pidfd, wakeup_read], interval_s):
                renew()
    except Contended:
        _write_status(CONTENDED)
    except LockError as failure:
        sys.stderr.write(f"{failure}\n")
        _write_status(FAILED)
        return 1
    return 0


def _lock_from_args(args: list[str]) -> Any:
    try:
        # As in upstream's programs, options come last.
        option_pairs, (kind, *rest) = getopt.gnu_getopt(args, "n:R")
        match kind, rest:
            case "fcntl", [path, *_interval]:
                return hold_file(path)
            case "rados", [cluster, user, pool, name, *duration]:
                options = dict(option_pairs)
                duration_s = int(duration[0]) if duration else RADOS_LOCK_TTL_S
                return hold_object(cluster, user, pool, name, duration_s, options.get("-n", ""))
            case _:
                pass  # wrong usage, see below
    except (getopt.GetoptError, ValueError):
        pass
    raise LockError("usage: fcntl FILE | rados CLUSTER USER POOL OBJECT [SECONDS] [-n NAMESPACE] [-R]")


def _write_status(status: str) -> None:
    sys.stdout.write(status)
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
