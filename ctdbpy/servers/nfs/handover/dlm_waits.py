# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS-Ganesha's requests that wait for DLM, as far as `core.stalls` needs them.

While Corosync misses a host, DLM holds all lock requests back. It then drops that host's locks, and grants
the requests.
"""

from __future__ import annotations

import re
import select
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy import syscalls
from ctdbpy.config.schema.storage import DLM, mounts_of

#: No request to a DLM or a disk that works takes this long.
_STALL_MS: Final = 300


def is_stalled(pid: int) -> bool:
    """Whether a thread of the server is stuck in the kernel. Raises OSError."""
    if not (waits := _waiting_threads(pid) if mounts_of(DLM) else set()):
        return False
    with open(syscalls.pidfd_open(pid), "rb") as end:
        poller = select.poll()
        poller.register(end, select.POLLIN)
        has_ended = poller.poll(_STALL_MS)
    return not has_ended and not waits.isdisjoint(_waiting_threads(pid))


def _waiting_threads(pid: int) -> set[tuple[str, str]]:
    """Each with its number of context switches, which tells one wait from the next."""
    found = set()
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):
                status = (thread / "status").read_text("ascii", "replace")
                if wait := re.search(r"(?ms)^State:\tD.*^voluntary_ctxt_switches:\t(\d+)", status):
                    found.add((thread.name, wait[1]))
    return found
