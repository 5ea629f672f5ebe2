# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks `store.workers.sampler` for contended locks, and tells the core what their holders do."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.core.inputs import LocksSampled
from ctdbpy.daemon.databases.forks import ForkedProcess, ForkServerClient
from ctdbpy.daemon.databases.records import LocalRecords
from ctdbpy.errors import HostError
from ctdbpy.host.process.activity import sample_processes
from ctdbpy.store.lock_holders import process_of
from ctdbpy.store.workers.fork_ipc import ForkCommand
from ctdbpy.store.workers.sampler import LockSample, SampledFile
from ctdbpy.wire.lock_holders import ContendedLock

INTERVAL_S: Final = 4.0
#: The interval after a sample that has found a lock.
CONTENDED_INTERVAL_S: Final = 1.0


@dataclass(eq=False, repr=False)
class LockSampling:
    _pnn: int
    _records: LocalRecords
    _forks: ForkServerClient
    _step: Callable[[LocksSampled], None]
    _on_lost: Callable[[list[int]], None]

    def __post_init__(self) -> None:
        self._process: ForkedProcess | None = None
        self._received = b""
        self._has_found = False
        self._timer = asyncio.get_running_loop().call_later(INTERVAL_S, self._ask)

    def stop(self) -> None:
        self._timer.cancel()
        if self._process is not None:
            self._process.close(kill=True)
        self._process, self._received = None, b""

    def _ask(self) -> None:
        files = [
            SampledFile(db_id, tdb.path, tdb.hash_size, self._pnn, self._records.inode(db_id))
            for db_id, tdb in self._records.files()
        ]
        if files and self._process is None:
            with suppress(HostError):
                self._process = self._forks.start(ForkCommand.SAMPLER)
                self._process.listen(self._on_data, self._on_exit)
        if self._process is None:
            self._report([])
        else:
            self._process.send(json.dumps(files).encode() + b"\n")

    def _on_data(self, data: bytes) -> None:
        self._received += data
        if self._received.endswith(b"\n"):
            line, self._received = self._received, b""
            samples, lost = json.loads(line)
            self._on_lost(lost)
            self._report([LockSample(*each) for each in samples])

    def _on_exit(self, _reason: str) -> None:
        self.stop()
        self._report([])

    def _report(self, samples: list[LockSample]) -> None:
        locks = []
        for db_id, thread_id, stamp, unique_id, may_last in samples:
            holder = process_of(thread_id)
            for each in sample_processes([holder.pid]):
                locks.append(ContendedLock(db_id, holder, stamp, unique_id, may_last, each.cpu_time))
        is_urgent = any(each.holder.is_stopped or not each.may_last for each in locks)
        interval_s = CONTENDED_INTERVAL_S if is_urgent else INTERVAL_S
        self._timer = asyncio.get_running_loop().call_later(interval_s, self._ask)
        if locks or self._has_found:
            self._has_found = bool(locks)
            self._step(LocksSampled(tuple(locks)))
