# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the processes that hold locks in a TDB file, without blocking.

The kernel names the owners of fcntl locks. No API does so for mutexes, so this reads the owner's thread
id from the futex word, which glibc puts first in a mutex. With any other C library, architecture or file
layout it names no owner, and the freeze just keeps waiting.

The pids are a diagnosis, and never the reason why a database counts as frozen. `core.records.lock_holders`
logs them, and decides which to kill.

Source: Samba's lib/tdb/common/mutex.c; Linux's Documentation/locking/robust-futex-ABI.rst.
"""

from __future__ import annotations

import fcntl
import mmap
import os
import re
import struct
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ctdbpy.errors import StoreError
from ctdbpy.store.chains import HEADER_BYTES, mutex_bytes
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.lock_holders import LockHolder, LockHolders

#: Maximum number of processes in one report.
HOLDERS_MAX: Final = 64

_WORD_BYTES: Final = 4
_HIGH_BYTE: Final = 3 if sys.byteorder == "little" else 0
#: The size of glibc's `pthread_mutex_t`; 0 where it is not known, so that mutexes are not read.
_MUTEX_BYTES: Final = (
    {"x86_64": 40, "aarch64": 48, "ppc64le": 40, "riscv64": 40, "s390x": 40}.get(os.uname().machine, 0)
    if "CS_GNU_LIBC_VERSION" in os.confstr_names
    else 0
)
_THREAD_ID_MASK: Final = 0x3FFFFFFF
#: libtdb's flag that keeps processes from locking a chain. It follows the mutex of the whole file.
_FLAG: Final = struct.Struct("=h")
#: `struct flock`: type, whence, start, length, pid.
_FLOCK: Final = struct.Struct("@hhqqi4x")
#: Parts of the names of the kernel's functions in which a process sleeps, or waits for input.
_IDLE_WAITS: Final = (b"poll", b"select", b"sleep", b"pause", b"sigsuspend", b"pipe_read")
_LOCK_WAITS: Final = (b"futex", b"fcntl_setlk", b"do_lock_file_wait")
#: libtdb's ACTIVE_LOCK: each process that opens a file with CLEAR_IF_FIRST keeps a read lock on this byte.
_ACTIVE_LOCK: Final = 4
_END: Final = 1 << 62
_QUERIES_MAX: Final = 1000
#: Several keys, because a client may hold the chain of one.
_PROBE_KEYS: Final = tuple(b"%d" % number for number in range(16))


def find_holders(tdb: Tdb, waiter_pid: int) -> LockHolders:
    """The processes that keep `waiter_pid` from locking the whole file."""
    try:
        threads, is_locking = _mutex_owners(tdb)
        is_exclusive = is_locking and _refuses_chain_locks(tdb)
        owners = [*threads, *fcntl_owners(tdb.fileno())]
    except (OSError, StoreError):
        return LockHolders()
    holders = dict.fromkeys(process_of(each) for each in owners if each != waiter_pid)
    return LockHolders(tuple(holders)[:HOLDERS_MAX], is_exclusive)


def find_opener(path: Path) -> int:
    """A process that keeps libtdb from emptying a volatile file; 0 if none is visible. Raises OSError.

    The caller must not have the file open, because it would lose its locks.
    """
    query = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, _ACTIVE_LOCK, 1, 0)
    with path.open("rb") as file:
        kind, *_, pid = _FLOCK.unpack(fcntl.fcntl(file, fcntl.F_GETLK, query))
    return 0 if kind == fcntl.F_UNLCK else max(int(pid), 0)


def _refuses_chain_locks(tdb: Tdb) -> bool:
    """Confirm through libtdb that clients are locked out. A suspended node relies on that."""
    for key in _PROBE_KEYS:
        if tdb.chainlock_nonblock(key):
            tdb.chainunlock(key)
            return False
    return True


def _mutex_owners(tdb: Tdb) -> tuple[list[int], bool]:
    """The threads that hold the allrecord mutex or a chain mutex, and whether the file is being locked."""
    size = mutex_bytes(tdb)
    if not size or not _MUTEX_BYTES:
        return [], False
    area = memoryview(os.pread(tdb.fileno(), size, 0))[HEADER_BYTES:]
    first, end = _chain_mutexes(len(area), tdb.hash_size)
    if not end:
        return [], False
    chains = area[first:end].cast("I")[:: _MUTEX_BYTES // _WORD_BYTES]
    words = {area[:_WORD_BYTES].cast("I")[0], *chains}
    threads = sorted({word & _THREAD_ID_MASK for word in words} - {0})
    return threads, _FLAG.unpack_from(area, _MUTEX_BYTES)[0] == fcntl.F_WRLCK


def contended_mutexes(file: mmap.mmap, size: int, chains: int) -> dict[int, int]:
    """By chain: the thread that holds its mutex, if another one has waited for it since.

    size: the result of `mutex_bytes`. Chain -1 is the free list, and -2 the whole file.
    """
    first, end = _chain_mutexes(size - HEADER_BYTES, chains)
    if not end:
        return {}
    offsets = {-2: 0, -1: first - _MUTEX_BYTES}
    # FUTEX_WAITERS is the highest bit of the word.
    high_bytes = file[HEADER_BYTES + first + _HIGH_BYTE : HEADER_BYTES + end : _MUTEX_BYTES]
    if not high_bytes.isascii():
        for each in re.finditer(rb"[\x80-\xff]", high_bytes):
            offsets[each.start()] = first + each.start() * _MUTEX_BYTES
    words = {chain: struct.unpack_from("=i", file, HEADER_BYTES + at)[0] for chain, at in offsets.items()}
    return {chain: thread for chain, word in words.items() if word < 0 and (thread := word & _THREAD_ID_MASK)}


def _chain_mutexes(area_bytes: int, chains: int) -> tuple[int, int]:
    """Where the mutexes of the chains begin and end behind the header; 0 and 0 for an unknown layout."""
    # After the flag and its padding comes the free list's mutex, then those of the chains.
    first = 2 * _MUTEX_BYTES + struct.calcsize("@l")
    end = first + chains * _MUTEX_BYTES
    return (first, end) if _MUTEX_BYTES and 0 <= area_bytes - end < mmap.PAGESIZE else (0, 0)


def fcntl_owners(descriptor: int) -> Iterator[int]:
    """The owners of locks on the table of chains and on records. The kernel names one lock for each query."""
    # Bytes of the header are locked by every process that has the file open.
    ranges = [(HEADER_BYTES, _END)]
    for _ in range(_QUERIES_MAX):
        if not ranges:
            return
        start, end = ranges.pop()
        query = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, start, end - start, 0)
        kind, _, first, length, pid = _FLOCK.unpack(fcntl.fcntl(descriptor, fcntl.F_GETLK, query))
        if kind == fcntl.F_UNLCK:
            continue
        if pid > 0:
            yield pid
        around = ((start, first), (first + length if length else end, end))
        ranges += [(low, high) for low, high in around if low < high]


def process_of(thread_id: int) -> LockHolder:
    try:
        lines = Path(f"/proc/{thread_id}/status").read_bytes().splitlines()
        pid = next(int(line.split()[1]) for line in lines if line.startswith(b"Tgid:"))
        name = Path(f"/proc/{pid}/comm").read_bytes().decode("ascii", "replace").strip()
    except OSError:
        return LockHolder(thread_id, "")
    printable = "".join(each if each.isascii() and each.isprintable() else "?" for each in name)
    state = next(line.split()[1].decode() for line in lines if line.startswith(b"State:"))
    function = _kernel_wait(thread_id) if state == "S" else b""
    # A wait that is not known here may be one for a file system. So it does not count as idle.
    is_idle = state in ("T", "t") or any(each in function for each in _IDLE_WAITS)
    awaits_lock = any(each in function for each in _LOCK_WAITS)
    return LockHolder(pid, printable, is_idle, "L" if awaits_lock else state)


def _kernel_wait(thread_id: int) -> bytes:
    try:
        return Path(f"/proc/{thread_id}/wchan").read_bytes()
    except OSError:
        return b""
