# SPDX-License-Identifier: GPL-3.0-or-later
"""Tells a process that is slow, because its host is busy, from one that hangs.

Source: proc_pid_stat(5); Linux's Documentation/scheduler/sched-stats.rst.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Activity:
    """One sample of a process.

    is_runnable: it runs, or waits for a CPU. cpu_time: grows when it runs; the unit depends on the kernel.
    """

    pid: int
    parent: int
    is_runnable: bool
    cpu_time: int


def sample_group(group: int) -> Iterator[Activity]:
    """Sample the processes of a process group."""
    for name in os.listdir("/proc"):
        # `getpgid` is much quicker than reading a file, and a file server may have thousands of processes.
        with suppress(OSError):
            if name.isdecimal() and os.getpgid(int(name)) == group:
                yield _sample(int(name))


def sample_processes(pids: Iterable[int]) -> Iterator[Activity]:
    """Sample those of these processes that exist."""
    for pid in pids:
        with suppress(OSError):
            yield _sample(pid)


def _sample(pid: int) -> Activity:
    fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    cpu_time = int(fields[11]) + int(fields[12])
    # Those are ticks of 10 ms, which a starved process seldom completes. Most kernels count nanoseconds, too.
    with suppress(FileNotFoundError):
        cpu_time += int(Path(f"/proc/{pid}/schedstat").read_bytes().split()[0])
    return Activity(pid, int(fields[1]), fields[0] == b"R", cpu_time)
