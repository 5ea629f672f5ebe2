# SPDX-License-Identifier: GPL-3.0-or-later
"""Ends the smbd processes whose own sessions Ceph has evicted, by a timeout or by a command.

With vfs_ceph, each client's smbd has a session. After an eviction that smbd fails every request, but keeps
the connection and its locks. A client that loses the connection makes a new one, and gets a new session.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path


class EvictedSmbds:
    """Remembers the sessions of this host's smbd processes from one call to the next."""

    def __init__(self) -> None:
        #: By the address of its session: the pid, and when that process started.
        self._known: dict[str, tuple[str, str]] = {}

    def end(self, sessions: Mapping[str, str], blocked: Callable[[Collection[str]], Iterable[str]]) -> None:
        """sessions: this host's open ones, as pids by address. blocked: picks the blocklisted addresses."""
        gone = {
            address: pid
            for address, (pid, started) in self._known.items()
            if address not in sessions and _start_of_smbd(pid) == started
        }
        for address in blocked(gone) if gone else ():
            with suppress(ProcessLookupError):
                # An orderly exit would wait for the evicted session.
                os.kill(int(gone[address]), signal.SIGKILL)
        self._known = {at: (pid, started) for at, pid in sessions.items() if (started := _start_of_smbd(pid))}


def _start_of_smbd(pid: str) -> str:
    """When a process started; "" if it has ended, or is no smbd."""
    with suppress(OSError):
        name, _, rest = Path("/proc", pid, "stat").read_text("ascii", "replace").rpartition(")")
        if pid.isdecimal() and name.partition("(")[2].startswith("smbd"):
            return rest.split()[19]
    return ""
