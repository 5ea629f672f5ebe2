# SPDX-License-Identifier: GPL-3.0-or-later
"""What a worker reports while it waits to freeze a database: the processes that hold locks in it.

One byte for `is_exclusive`, then for each process its pid (u32), its name (16 bytes, filled with NUL), and
one byte each for `is_idle` and `state`. `ContendedLock` is what the daemon finds without a freeze.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.errors import ProtocolError

#: A worker sends a report each time a freeze has waited this much longer.
REPORT_INTERVAL_S: Final = 0.5

_HOLDER: Final = struct.Struct("=I16s?B")


@dataclass(frozen=True, slots=True)
class LockHolder:
    """A process that holds a lock. `program` is its name in the kernel, "" if that is unknown.

    is_idle: it is stopped or asleep, and waits neither for a CPU, nor for a lock, nor for a file system.
    state: its letter in proc_pid_stat(5), or "L" as on BSD if it waits for a mutex or an fcntl lock.
    """

    pid: int
    program: str
    is_idle: bool = field(default=False, compare=False)
    state: str = field(default="?", compare=False)

    @property
    def is_stopped(self) -> bool:
        return self.state in ("T", "t")

    @property
    def is_runnable(self) -> bool:
        return self.state == "R"

    @property
    def awaits_lock(self) -> bool:
        return self.state == "L"

    def __str__(self) -> str:
        return f"process {self.pid} ({self.program})" if self.program else f"process {self.pid}"


@dataclass(frozen=True, slots=True)
class LockHolders:
    """The processes that a freeze waits for. There are none if the worker cannot find out which they are.

    is_exclusive: the freeze already keeps all other processes from locking a record.
    """

    processes: tuple[LockHolder, ...] = ()
    is_exclusive: bool = False

    def pack(self) -> bytes:
        """The report's bytes."""
        packed = (
            _HOLDER.pack(each.pid, each.program.encode(), each.is_idle, ord(each.state))
            for each in self.processes
        )
        return bytes([self.is_exclusive]) + b"".join(packed)

    @classmethod
    def unpack(cls, data: bytes) -> LockHolders:
        """Decode a report. Raises ProtocolError."""
        if len(data) % _HOLDER.size != 1:
            raise ProtocolError(f"cannot decode 'LockHolders': it cannot have {len(data)} bytes")
        processes = tuple(
            LockHolder(pid, name.rstrip(b"\0").decode(errors="replace"), is_idle, chr(state))
            for pid, name, is_idle, state in _HOLDER.iter_unpack(data[1:])
        )
        return cls(processes, bool(data[0]))


@dataclass(frozen=True, slots=True)
class ContendedLock:
    """A lock of a local process that another one has asked for. Samples of one acquisition are equal.

    stamp: tells it from other locks of the database. unique_id: Samba's id of the holder, if it is a g_lock.
    may_last: programs hold such a lock for as long as they like. cpu_time: grows when the holder runs.
    """

    db_id: int
    holder: LockHolder
    stamp: int
    unique_id: int = 0
    may_last: bool = False
    cpu_time: int = field(default=0, compare=False)
