# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the mounts whose GlusterFS client has deadlocked.

That happens if a process gets a signal while its lock request waits for a brick that is then lost. The mount
may go on answering others, but the process cannot be killed, and its locks stay until the client ends.

Source: GlusterFS issue 4371; Linux, request_wait_answer() in fs/fuse/dev.c.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from ctdbpy.config.schema.mounts import mount_of

#: More than twice the default of `network.ping-timeout`, after which no request waits for a lost brick.
STUCK_S: Final = 90.0


class _Request(NamedTuple):
    """switches: how often its process has gone to sleep, which tells one request from the next."""

    pid: str
    switches: str
    path: str


class Deadlocks:
    """Remembers since when each interrupted lock request has been waiting."""

    def __init__(self) -> None:
        self._since_s: dict[_Request, float] = {}

    def find(self, now_s: float) -> set[str]:
        """The mount points at which one has waited for `STUCK_S`."""
        self._since_s = {each: self._since_s.get(each, now_s) for each in _interrupted_requests()}
        stuck = (each.path for each, since_s in self._since_s.items() if now_s >= since_s + STUCK_S)
        return {mount.mount_point for mount in map(mount_of, stuck) if mount}


def _interrupted_requests() -> Iterator[_Request]:
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, LookupError, ValueError):
            # FUSE sleeps in state S until a signal comes.
            is_uninterruptible = (process / "stat").read_bytes().rpartition(b") ")[2].startswith(b"D")
            if is_uninterruptible and b" fuse_setlk+" in (process / "stack").read_bytes():
                descriptor = int((process / "syscall").read_bytes().split()[1], 16)
                status = (process / "status").read_text("ascii", "replace")
                switches = status.partition("\nvoluntary_ctxt_switches:")[2].split()[0]
                yield _Request(process.name, switches, os.readlink(process / "fd" / str(descriptor)))
