# SPDX-License-Identifier: GPL-3.0-or-later
"""Loops in which agents of all nodes compete for the same lock, and change what it protects."""

from __future__ import annotations

import mmap
import os
import struct
import time
from typing import Final

from ctdbpy.admin.qualify.steps import locking
from ctdbpy.admin.qualify.steps.state import AgentState
from ctdbpy.waiting import sleep_until

_COUNTER: Final = struct.Struct("<Q")
#: A loop fails if it cannot acquire a lock within this time.
_LOCK_TIMEOUT_S: Final = 10.0


def clock(_state: AgentState) -> float:
    """This host's monotonic clock."""
    return time.monotonic()


def wall_clock(_state: AgentState) -> float:
    """This host's time since 1970."""
    return time.time()


def take_turns(
    state: AgentState, *, file: str, seconds: float, hold_s: float, pause_s: float = 0.0
) -> dict[str, list[float]]:
    """Hold the lock repeatedly, for `hold_s` each time.

    Returns for each turn its begin and end on this host's clock, and how long this agent waited for the lock.
    The lock was certainly held from begin to end.
    """
    fd = state.file(file)
    begins: list[float] = []
    ends: list[float] = []
    waits: list[float] = []
    deadline_s = time.monotonic() + seconds
    while time.monotonic() < deadline_s:
        waits.append(locking.wait_for_lock(fd, "write", 0, 1, _LOCK_TIMEOUT_S))
        begins.append(time.monotonic())
        sleep_until(begins[-1] + hold_s)
        ends.append(time.monotonic())
        locking.set_lock(fd, "none", 0, 1)
        time.sleep(pause_s)
    return {"begins": begins, "ends": ends, "waits": waits}


def count(
    state: AgentState, *, file: str, seconds: float, mapped: bool = False, pause_s: float = 0.0
) -> dict[str, int | float]:
    """Add 1 to the number in a file, under a lock, repeatedly. Returns how often, and how long it took.

    The file stays open, and with `mapped` also its mapping.
    """
    fd = state.file(file)
    mapping = mmap.mmap(fd, mmap.PAGESIZE) if mapped else None
    done = 0
    started_s = time.monotonic()
    while time.monotonic() < started_s + seconds:
        locking.wait_for_lock(fd, "write", 0, 1, _LOCK_TIMEOUT_S)
        if mapping is not None:
            (number,) = _COUNTER.unpack_from(mapping)
            _COUNTER.pack_into(mapping, 0, number + 1)
            mapping.flush()
        else:
            (number,) = _COUNTER.unpack(os.pread(fd, _COUNTER.size, 0))
            os.pwrite(fd, _COUNTER.pack(number + 1), 0)
        locking.set_lock(fd, "none", 0, 1)
        done += 1
        time.sleep(pause_s)
    return {"count": done, "seconds": time.monotonic() - started_s}


def counted(_state: AgentState, *, file: str) -> int:
    """Reopen the file, and read its counter under the lock."""
    with open(file, "r+b", buffering=0) as stream:
        locking.wait_for_lock(stream.fileno(), "write", 0, 1, _LOCK_TIMEOUT_S)
        return int(_COUNTER.unpack(stream.read(_COUNTER.size))[0])


def append(
    state: AgentState, *, file: str, seconds: float, name: str, pause_s: float = 0.0, at_size: bool = False
) -> int:
    """Append lines to a file, each under a lock of another file. Returns how many.

    at_size: write at the size that fstat gives, in place of O_APPEND.
    """
    lock = state.file(f"{file}.lock")
    fd = os.open(file, os.O_WRONLY | (0 if at_size else os.O_APPEND))
    done = 0
    deadline_s = time.monotonic() + seconds
    try:
        while time.monotonic() < deadline_s:
            locking.wait_for_lock(lock, "write", 0, 1, _LOCK_TIMEOUT_S)
            if at_size:
                os.lseek(fd, os.fstat(fd).st_size, os.SEEK_SET)
            os.write(fd, f"{name} {done}\n".encode())
            locking.set_lock(lock, "none", 0, 1)
            done += 1
            time.sleep(pause_s)
    finally:
        os.close(fd)
    return done


def appended(_state: AgentState, *, file: str) -> dict[str, int]:
    """How many different whole lines each agent has in the file; the key "" counts damaged lines."""
    found: dict[str, set[str]] = {"": set()}
    with open(file, "rb") as stream:
        for number, line in enumerate(stream):
            name, _blank, rest = line.decode(errors="replace").partition(" ")
            if rest.endswith("\n") and rest[:-1].isdecimal():
                found.setdefault(name, set()).add(rest)
            else:
                found[""].add(str(number))
    return {name: len(lines) for name, lines in found.items()}
