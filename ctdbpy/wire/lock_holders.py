# SPDX-License-Identifier: GPL-3.0-or-later
"""What a worker reports while it waits to freeze a database: the processes that hold locks in it.

One byte for `is_exclusive`, then for each process its pid (u32), its name (16 bytes, filled with NUL), and
one byte for `is_idle`.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.errors import ProtocolError

#: A worker sends a report each time a freeze has waited this much longer.
REPORT_INTERVAL_S: Final = 0.5

_HOLDER: Final = struct.Struct("=I16s?")


@dataclass(frozen=True, slots=True)
class LockHolder:
    """A process that holds a lock. `program` is its name in the kernel, "" if that is unknown.

    is_idle: it is stopped or asleep, and waits neither for a CPU, nor for a lock, nor for a file system.
    """

    pid: int
    program: str
    is_idle: bool = field(default=False, compare=False)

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
        packed = (_HOLDER.pack(each.pid, each.program.encode(), each.is_idle) for each in self.processes)
        return bytes([self.is_exclusive]) + b"".join(packed)

    @classmethod
    def unpack(cls, data: bytes) -> LockHolders:
        """Decode a report. Raises ProtocolError."""
        if len(data) % _HOLDER.size != 1:
            raise ProtocolError(f"cannot decode 'LockHolders': it cannot have {len(data)} bytes")
        processes = tuple(
            LockHolder(pid, name.rstrip(b"\0").decode(errors="replace"), is_idle)
            for pid, name, is_idle in _HOLDER.iter_unpack(data[1:])
        )
        return cls(processes, bool(data[0]))
