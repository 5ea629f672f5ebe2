# SPDX-License-Identifier: GPL-3.0-or-later
"""Memory locking and scheduling priority. A failure is reported, but is not fatal."""

from __future__ import annotations

import ctypes
import errno
import os
import resource
from contextlib import suppress
from dataclasses import dataclass

MCL_CURRENT = 1
MCL_FUTURE = 2
MCL_ONFAULT = 4
CAP_IPC_LOCK = 14
PR_SET_IO_FLUSHER = 57
PRIORITY = 40
"""Above other programs' usual real-time priorities, below the kernel's threads for interrupts (50)."""
URGENT = PRIORITY + 1
"""For heartbeats and fences, which must not wait while many addresses move."""
NICE = -20
"""The nice value that gets the most CPU time."""


@dataclass(frozen=True, slots=True)
class TuningResult:
    """Whether it worked, and a line for the log. If it failed, the line says why and what to do."""

    succeeded: bool
    text: str


def lock_memory() -> TuningResult:
    """Lock all memory that is mapped now, and later mappings from first use. Children do not inherit it."""
    limit = _raise_memory_limit()
    # With a finite limit, locked future memory could make a later allocation crash the process.
    if limit != resource.RLIM_INFINITY and not _has_capability(CAP_IPC_LOCK):
        return TuningResult(
            False,
            f"cannot lock memory: RLIMIT_MEMLOCK is {_format_size(limit)} and CAP_IPC_LOCK is missing; "
            "set LimitMEMLOCK=infinity in the service or run as root",
        )
    # Two calls: the first one loads everything that is mapped now. The second one makes sure that a database
    # file which is mapped later is not loaded as a whole.
    for flags in (MCL_CURRENT, MCL_FUTURE | MCL_ONFAULT):
        if ctypes.CDLL(None, use_errno=True).mlockall(flags) != 0:
            code = ctypes.get_errno()
            return TuningResult(
                False,
                f"cannot lock memory: {os.strerror(code)} (RLIMIT_MEMLOCK is {_format_size(limit)}; "
                "set LimitMEMLOCK=infinity in the service)",
            )
    return TuningResult(True, "memory locked")


def raise_priority(priority: int = PRIORITY) -> TuningResult:
    """Run the calling thread under SCHED_FIFO. Threads and children that it starts run as ordinary ones."""
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO | os.SCHED_RESET_ON_FORK, os.sched_param(priority))
    except OSError as error:
        soft, _hard = resource.getrlimit(resource.RLIMIT_RTPRIO)
        if 0 < soft < priority:
            return raise_priority(soft)
        advice = f"RLIMIT_RTPRIO is {soft}; set LimitRTPRIO={priority} in the service or run as root"
        if error.errno == errno.EPERM and soft >= priority:
            advice = "the control group has no real-time budget (cpu.rt_runtime_us) or a sandbox forbids it"
        return TuningResult(False, f"cannot take real-time priority: {error.strerror} ({advice})")
    return TuningResult(True, f"real-time priority {priority} taken (SCHED_FIFO)")


def set_nice() -> TuningResult:
    """Give the calling thread the best nice value. New threads and children do not inherit it.

    The daemon uses this because it shares the CPUs with its clients. Under SCHED_FIFO it would preempt them
    for every packet, before they could send the next one.
    """
    try:
        os.sched_setscheduler(0, os.SCHED_OTHER | os.SCHED_RESET_ON_FORK, os.sched_param(0))
        os.setpriority(os.PRIO_PROCESS, 0, NICE)
    except OSError as error:
        advice = f"set LimitNICE={NICE} in the service or run as root"
        return TuningResult(False, f"cannot take nice value {NICE}: {error.strerror} ({advice})")
    # If the kernel groups processes by session, the group needs the nice value as well. But not the session
    # of another program: an administrator's shell would keep that value, for all that it starts.
    if os.getsid(0) == os.getpid():
        with suppress(OSError), open("/proc/self/autogroup", "w") as group:
            group.write(str(NICE))
    return TuningResult(True, f"nice value {NICE} taken")


def set_io_flusher() -> TuningResult:
    """Set PR_SET_IO_FLUSHER, so that this process never waits for writeback when memory is short."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(PR_SET_IO_FLUSHER, 1, 0, 0, 0) != 0:
        advice = "CAP_SYS_RESOURCE is missing; give it to the service or the container"
        if ctypes.get_errno() != errno.EPERM:
            advice = f"{os.strerror(ctypes.get_errno())} (PR_SET_IO_FLUSHER needs Linux 5.6)"
        return TuningResult(False, f"the process may wait for disks when memory is short: {advice}")
    return TuningResult(True, "the process never waits for disks (PR_SET_IO_FLUSHER)")


def _raise_memory_limit() -> int:
    """Raise RLIMIT_MEMLOCK as far as allowed, and return the soft limit that applies now."""
    infinity = resource.RLIM_INFINITY
    _soft, hard = resource.getrlimit(resource.RLIMIT_MEMLOCK)
    for limits in ((infinity, infinity), (hard, hard)):
        try:
            resource.setrlimit(resource.RLIMIT_MEMLOCK, limits)
            break
        except (OSError, ValueError):
            continue
    return resource.getrlimit(resource.RLIMIT_MEMLOCK)[0]


def _has_capability(number: int) -> bool:
    with open("/proc/self/status", "rb") as status:
        for line in status:
            if line.startswith(b"CapEff:"):
                return bool(int(line.split()[1], 16) >> number & 1)
    return False


def _format_size(limit: int) -> str:
    if limit == resource.RLIM_INFINITY:
        return "unlimited"
    return f"{limit / 2**20:g} MiB" if limit >= 2**20 else f"{limit / 2**10:g} KiB"
