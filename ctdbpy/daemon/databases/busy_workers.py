# SPDX-License-Identifier: GPL-3.0-or-later
"""Reports that workers are slow, but do not hang, so that freezes and recoveries wait for them.

A worker that waits for a lock or a disk uses no CPU time. One on a busy host does, or waits for a CPU.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from ctdbpy.core.inputs import LockHolderProgressed, WorkProgressed
from ctdbpy.host.process.activity import sample_group, sample_processes

#: A quarter of the shortest timeout that depends on it, `core.membership.lease.FREEZE_TIMEOUT_S`.
SAMPLE_INTERVAL_S: Final = 0.5


class BusyWorkers:
    """Samples workers and their children while they have jobs.

    group(): the process group of all workers. workers(): by pid of each worker with jobs, whether it has work
    of its own. Without that it only waits for its children's locks, and reports who holds them.
    holders(): the pids of these processes.
    """

    def __init__(
        self,
        group: Callable[[], int],
        workers: Callable[[], Mapping[int, bool]],
        holders: Callable[[], Iterable[int]],
        on_busy: Callable[[WorkProgressed | LockHolderProgressed], None],
    ) -> None:
        self._group = group
        self._workers = workers
        self._holders = holders
        self._on_busy = on_busy
        self._timer: asyncio.TimerHandle | None = None
        #: By pid: the CPU time at the last sample.
        self._cpu_times: dict[int, int] = {}

    def watch(self) -> None:
        """A worker has got a job."""
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(SAMPLE_INTERVAL_S, self._sample)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _sample(self) -> None:
        self._timer = None
        workers, before = self._workers(), self._cpu_times
        if not workers:
            self._cpu_times = {}
            return
        samples = [
            each for each in sample_group(self._group()) if workers.get(each.pid, each.parent in workers)
        ]
        holders = list(sample_processes(self._holders()))
        self._cpu_times = {each.pid: each.cpu_time for each in (*samples, *holders)}
        self.watch()
        for found, progress in ((samples, WorkProgressed(by_worker=True)), (holders, LockHolderProgressed())):
            if any(each.is_runnable or each.cpu_time > before.get(each.pid, each.cpu_time) for each in found):
                self._on_busy(progress)
