# SPDX-License-Identifier: GPL-3.0-or-later
"""The process that samples which locks in the database files are waited for. It takes no lock itself.

The daemon takes no part when one smbd waits for another, so only the files show that:

- A mutex has a bit for its waiters, and /proc/locks lists those of an fcntl lock.
- A g_lock is a record that names its holder. A local waiter adds itself as a watcher, and one on another node
  migrates the record. The holder has to fetch it back to unlock it, so the copy that is left here stays true.

Files change while they are read, so one sample proves nothing. Each request is a line of JSON with a list of
`SampledFile`, and each reply one with a list of `LockSample` and the ids of databases whose file is lost.

Source: docs/reference 6.12; Samba's lib/tdb/common/tdb_private.h (tdb_record); proc_locks(5).
"""

from __future__ import annotations

import json
import mmap
import os
import socket
import struct
import time
import zlib
from collections.abc import Iterator
from contextlib import suppress
from itertools import compress
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

from ctdbpy.store.chains import HEADER_BYTES, OFFSET_BYTES, mutex_bytes_in
from ctdbpy.store.lock_holders import HOLDERS_MAX, contended_mutexes, fcntl_owners
from ctdbpy.store.lost_files import is_lost
from ctdbpy.wire.records import db_id_of
from ctdbpy.wire.sites import LOCKS

_SHARE_MODES, _NAMED_LOCKS = db_id_of("locking.tdb"), db_id_of(LOCKS)
#: Next record, size of the key, size of the data, magic.
_RECORD: Final = struct.Struct("=I4xII4xI")
_LIVE_MAGIC: Final = 0x26011999
#: A chain that changes while it is read may seem to have no end.
_CHAIN_RECORDS_MAX: Final = 1000
_RUN_CHAINS: Final = 1024
_STAMP_BYTES_MAX: Final = 1 << 16
#: The dmaster in the record's header, and the number of watchers in little-endian order.
_WATCHED: Final = struct.Struct("=8xI12x4s")
_WATCHER_BYTES: Final = 32
#: The exclusive holder's pid, pnn and unique id, and the lock epoch.
_G_LOCK: Final = struct.Struct("<Q4xIQQ")
#: All records of a database are read again only after this multiple of the CPU time that it has taken.
_PAUSE_FACTOR: Final = 100


class SampledFile(NamedTuple):
    db_id: int
    path: str
    hash_size: int
    pnn: int
    inode: int = 0


class LockSample(NamedTuple):
    """See `wire.lock_holders.ContendedLock`."""

    db_id: int
    thread_id: int
    stamp: int
    unique_id: int = 0
    may_last: bool = False


class LockSampler:
    """Not for a process that has these files open: closing a descriptor would release its fcntl locks."""

    def __init__(self) -> None:
        #: By database: when all records are read next, and the chains that are read until then.
        self._walks: dict[int, tuple[float, set[int]]] = {}
        self._fcntl_owners: dict[int, set[int]] = {}

    def sample(self, file: SampledFile) -> list[LockSample]:
        found: list[LockSample] = []
        with suppress(OSError, ValueError, struct.error), open(file.path, "rb", buffering=0) as opened:
            skipped = mutex_bytes_in(opened.fileno(), file.hash_size)
            if not skipped:
                found += self._fcntl_locks(file, opened.fileno())
            if skipped is not None:
                with mmap.mmap(opened.fileno(), 0, prot=mmap.PROT_READ) as content:
                    for chain, thread_id in contended_mutexes(content, skipped, file.hash_size).items():
                        found.append(LockSample(file.db_id, thread_id, _stamp(content, skipped, chain)))
                    if file.db_id in (_SHARE_MODES, _NAMED_LOCKS):
                        found += self._g_locks(file, content, skipped)
        return found[:HOLDERS_MAX]

    def _fcntl_locks(self, file: SampledFile, descriptor: int) -> Iterator[LockSample]:
        before = self._fcntl_owners.get(file.db_id, set())
        owners = self._fcntl_owners[file.db_id] = set(fcntl_owners(descriptor))
        if not owners & before:
            return  # Reading /proc/locks delays all locks of this host.
        status = os.fstat(descriptor)
        held: list[str] = []
        for line in Path("/proc/locks").read_text().splitlines():
            words = line.split()
            if words[1] != "->":
                held = words
            elif held and int(held[4]) in owners and held[5].endswith(f":{status.st_ino}"):
                # The waiter is part of the stamp. Without mutexes a volatile file changes all the time.
                changed_ns = 0 if words[-2] == words[-1] else status.st_mtime_ns
                yield LockSample(file.db_id, int(held[4]), hash((*words[2:], changed_ns)))

    def _g_locks(self, file: SampledFile, content: mmap.mmap, skipped: int) -> Iterator[LockSample]:
        due_s, chains = self._walks.get(file.db_id, (0.0, set()))
        began_s = time.process_time()
        if is_due := time.monotonic() >= due_s:
            chains = _used_chains(content, skipped, file.hash_size)
        contended = set()
        for chain in chains:
            for key_at, data_at, end in _records(content, skipped, chain):
                if end - data_at < _WATCHED.size + _G_LOCK.size:
                    continue
                dmaster, count = _WATCHED.unpack_from(content, data_at)
                watchers = int.from_bytes(count, "little")
                lock_at = data_at + _WATCHED.size + watchers * _WATCHER_BYTES
                if (watchers or dmaster != file.pnn) and lock_at + _G_LOCK.size <= end:
                    pid, pnn, unique_id, epoch = _G_LOCK.unpack_from(content, lock_at)
                    if pid and unique_id and pnn == file.pnn:
                        contended.add(chain)
                        key = content[key_at:data_at]
                        may_last = file.db_id == _NAMED_LOCKS and not key.startswith(b"transaction_db_")
                        yield LockSample(file.db_id, pid, epoch ^ zlib.crc32(key), unique_id, may_last)
        if is_due:
            due_s = time.monotonic() + _PAUSE_FACTOR * (time.process_time() - began_s)
        self._walks[file.db_id] = due_s, contended


def _used_chains(content: mmap.mmap, skipped: int, hash_size: int) -> set[int]:
    """The chains that have a record. Most have none, so runs of empty ones are skipped at once."""
    table_at = skipped + HEADER_BYTES + OFFSET_BYTES
    used: set[int] = set()
    for first in range(0, hash_size, _RUN_CHAINS):
        run = range(first, min(first + _RUN_CHAINS, hash_size))
        starts = content[table_at + OFFSET_BYTES * run.start : table_at + OFFSET_BYTES * run.stop]
        if starts != bytes(len(starts)):
            used.update(compress(run, struct.unpack(f"={len(run)}I", starts)))
    return used


def _records(content: mmap.mmap, skipped: int, chain: int) -> Iterator[tuple[int, int, int]]:
    """For each record of a chain: the offsets of its key, its data and its end."""
    (offset,) = struct.unpack_from("=I", content, skipped + HEADER_BYTES + OFFSET_BYTES * (chain + 1))
    for _ in range(_CHAIN_RECORDS_MAX):
        if not offset or (key_at := skipped + offset + _RECORD.size) > len(content):
            return
        offset, key_bytes, data_bytes, magic = _RECORD.unpack_from(content, skipped + offset)
        if magic == _LIVE_MAGIC and (end := key_at + key_bytes + data_bytes) <= len(content):
            yield key_at, key_at + key_bytes, end


def _stamp(content: mmap.mmap, skipped: int, chain: int) -> int:
    """A busy chain may have the same holder in each sample, but its records change."""
    checksum = 0
    for start, _, end in _records(content, skipped, chain) if chain >= 0 else ():
        checksum = zlib.crc32(content[start : min(end, start + _STAMP_BYTES_MAX)], checksum)
    return chain << 32 | checksum


def run(connection: socket.socket) -> NoReturn:
    """Answer requests until the socket closes, then exit."""
    sampler = LockSampler()
    with suppress(ConnectionError):
        for line in connection.makefile("rb"):
            files = [SampledFile(*each) for each in json.loads(line)]
            lost = [each.db_id for each in files if is_lost(each.path, each.inode, each.hash_size)]
            found = [each for file in files if file.db_id not in lost for each in sampler.sample(file)]
            connection.sendall(json.dumps([found, lost]).encode() + b"\n")
    os._exit(0)
