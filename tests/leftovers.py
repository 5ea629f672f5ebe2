# SPDX-License-Identifier: GPL-3.0-or-later
"""Find and end the processes that a test run has left behind.

A run marks its environment (`CTDBPY_TEST_RUN`). All its descendants inherit the mark, in any session, process
group or namespace. `./dev test` ends them if pytest itself could not clean up.
"""

from __future__ import annotations

import os
import select
import signal
import time
from dataclasses import dataclass
from pathlib import Path

from ctdbpy import syscalls

MARK_VARIABLE = "CTDBPY_TEST_RUN"


@dataclass(frozen=True, slots=True)
class Leftover:
    """A process of the run that is still there. The pidfd identifies it, because a pid may be used again."""

    pid: int
    pidfd: int
    command: str

    def __str__(self) -> str:
        return f"process {self.pid}: {self.command}"


def find(mark: str) -> list[Leftover]:
    """Every live process with the mark, except this process and its ancestors."""
    entry = f"{MARK_VARIABLE}={mark}".encode()
    ours = _ourselves_and_parents()
    found = []
    for folder in Path("/proc").iterdir():
        if not folder.name.isdecimal() or int(folder.name) in ours:
            continue
        pid = int(folder.name)
        try:
            pidfd = syscalls.pidfd_open(pid)
        except OSError:
            continue  # gone meanwhile, or a thread
        try:
            # A zombie has no environment. Its parent has to reap it, and it holds nothing.
            if entry in (folder / "environ").read_bytes().split(b"\0"):
                words = (folder / "cmdline").read_bytes().rstrip(b"\0").replace(b"\0", b" ")
                found.append(Leftover(pid, pidfd, words.decode(errors="replace")))
                continue
        except OSError:
            pass  # gone meanwhile, or not ours to inspect
        os.close(pidfd)
    return found


def wait_gone(leftovers: list[Leftover], timeout_s: float) -> list[Leftover]:
    """Wait until they have ended. Returns those that have not ended in time, with their pidfds open."""
    poller = select.poll()
    waiting = {leftover.pidfd: leftover for leftover in leftovers}
    for pidfd in waiting:
        poller.register(pidfd, select.POLLIN)
    deadline_s = time.monotonic() + timeout_s
    while waiting:
        left_s = deadline_s - time.monotonic()
        ended = poller.poll(max(0, left_s) * 1000)
        if not ended and left_s <= 0:
            break
        for pidfd, _ in ended:
            poller.unregister(pidfd)
            os.close(pidfd)
            del waiting[pidfd]
    return list(waiting.values())


def end(mark: str) -> list[str]:
    """Kill all processes with the mark, until no new ones appear. Returns a description of each."""
    killed = []
    for _ in range(10):
        leftovers = find(mark)
        if not leftovers:
            break
        for leftover in leftovers:
            killed.append(str(leftover))
            syscalls.pidfd_send_signal(leftover.pidfd, signal.SIGKILL)
        for stubborn in wait_gone(leftovers, 5):
            os.close(stubborn.pidfd)
    return killed


def _ourselves_and_parents() -> set[int]:
    pids = set()
    pid = os.getpid()
    while pid > 0 and pid not in pids:
        pids.add(pid)
        try:
            status = Path(f"/proc/{pid}/stat").read_text()
        except OSError:
            break
        pid = int(status.rpartition(")")[2].split()[1])
    return pids
