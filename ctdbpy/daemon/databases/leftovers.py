# SPDX-License-Identifier: GPL-3.0-or-later
"""Ends the programs that have outlived the last daemon, and keep one of its volatile databases open.

libtdb empties such a file only for the first process that opens it. With the old records in it, this daemon
could not attach the database, and the leader would ban the node. A new file would not do: the program would
go on with records that other nodes own by now.
"""

from __future__ import annotations

import logging
import os
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy import syscalls
from ctdbpy.errors import StoreError
from ctdbpy.host.process.descriptions import describe_process
from ctdbpy.store.databases import DatabaseInUse, DatabaseKind, open_database
from ctdbpy.store.lock_holders import find_opener
from ctdbpy.waiting import readable

log = logging.getLogger("ctdbpy.daemon")

_TIMEOUT_S: Final = 10.0


def end_leftovers(directory: Path, pnn: int, *, mutexes: bool) -> None:
    """Call this before the daemon opens a database. It waits for the programs to end."""
    until_s = time.monotonic() + _TIMEOUT_S
    for path in sorted(directory.glob(f"*.{pnn}")):
        try:
            if find_opener(path):
                open_database(directory, path.stem, pnn, DatabaseKind.VOLATILE, mutexes=mutexes).close()
        except DatabaseInUse:
            with suppress(OSError):
                _kill_openers(path, until_s)
        except (OSError, StoreError):
            pass  # The attach reports what is left.


def _kill_openers(path: Path, until_s: float) -> None:
    # The program that has started this daemon is no leftover.
    while (pid := find_opener(path)) not in (0, os.getppid()) and time.monotonic() < until_s:
        with suppress(ProcessLookupError):
            pidfd, name = syscalls.pidfd_open(pid), describe_process(pid)
            try:
                syscalls.pidfd_send_signal(pidfd, signal.SIGKILL)
                log.warning("killed %s: it has outlived the last daemon, and keeps '%s' open", name, path)
                readable([pidfd], max(0.0, until_s - time.monotonic()))
            finally:
                os.close(pidfd)
