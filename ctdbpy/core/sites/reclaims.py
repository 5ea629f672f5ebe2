# SPDX-License-Identifier: GPL-3.0-or-later
"""Reclaims the records of lost remote nodes, while all other records are served.

Each record that went to a remote node passed its lmaster, which has kept a copy. That copy counts again.
The leader has all nodes of the main site do each step before any does the next. If a step fails, it recovers.

Source: docs/decisions/020.
"""

from __future__ import annotations

import struct
from collections import deque
from typing import Final

from ctdbpy.core.effects import Disconnect, JobKind
from ctdbpy.core.jobs import JobResult, Jobs
from ctdbpy.core.procedures import Runner, batches
from ctdbpy.core.records.vacuum import BATCH_SIZE, iter_records
from ctdbpy.core.state import Database, State
from ctdbpy.wire.constants import RecordFlag
from ctdbpy.wire.sites import ReclaimStep

#: The timeout for one step. With so many records that a step takes longer, a recovery is faster.
STEP_TIMEOUT_S: Final = 5.0
_PAUSE_S: Final = 0.001
_TRAVERSE: Final = struct.Struct("=IIB")
_TIMED_OUT: Final = JobResult(status=-1, error=f"it takes longer than {STEP_TIMEOUT_S:g} s")
_INTERRUPTED: Final = "a recovery has begun"


class RecordReclaimer:
    """This node's part when all remote members leave the current generation."""

    def __init__(self, state: State, runner: Runner, jobs: Jobs) -> None:
        self._state = state
        self._runner = runner
        self._jobs = jobs
        #: Database and key of the records that name a lost node as their dmaster.
        self._orphans: deque[tuple[int, bytes]] = deque()

    async def run_step(self, step: ReclaimStep, generation: int) -> str:
        """Returns why the step has failed, or ""."""
        state = self._state
        if state.is_recovering or state.generation != generation:
            return _INTERRUPTED
        match step:
            case ReclaimStep.SHUT_OUT:
                return await self._shut_out()
            case ReclaimStep.TAKE_BACK:
                state.membership.dismiss(state.sites.members)
                state.sites.members = frozenset()
                return await self._reclaim()
            case ReclaimStep.REPEAT_CALLS:
                state.records.repeat_calls()
                return ""

    async def _shut_out(self) -> str:
        state = self._state
        lost, until_s = sorted(state.sites.members), state.now_s + STEP_TIMEOUT_S
        state.shut_out(state.shut_out_nodes() | state.sites.members)
        for pnn in state.linked.intersection(lost):
            # Packets that are in flight must not arrive after the node has entered this generation again.
            state.emit(Disconnect(pnn, "the leader goes on without it"))
        self._orphans.clear()
        for database in [each for each in state.databases.values() if each.is_volatile]:
            if (keys := state.records.pop_remote_keys(database.db_id)) is not None:
                self._orphans.extend((database.db_id, key) for key in keys)
                continue
            # One search at a time, so that clients keep their share of the CPUs.
            for pnn in lost:
                if problem := await self._search(database, pnn, until_s):
                    return f"cannot reclaim the records of {database.name!r}: {problem}"
        return ""

    async def _search(self, database: Database, pnn: int, until_s: float) -> str:
        state = self._state
        parts: list[bytes] = []
        job = self._jobs.start(
            JobKind.TRAVERSE, database.db_id, _TRAVERSE.pack(0, pnn, 1), on_part=parts.append
        )
        outcome = await self._runner.with_timeout(job.ended, max(until_s - state.now_s, 0.0), _TIMED_OUT)
        self._jobs.stop(job.job_id)
        if not outcome.is_good:
            return outcome.error or "the search has failed"
        for batch in batches((record for part in parts for record in iter_records(part)), BATCH_SIZE):
            if state.now_s > until_s:
                return _TIMED_OUT.error
            for record in batch:
                if record.header.flags & RecordFlag.RO_FLAGS:
                    return "this node has read-only copies, which only a recovery ends"
                self._orphans.append((database.db_id, record.key))
            await self._runner.sleep(_PAUSE_S)
        return ""

    async def _reclaim(self) -> str:
        state, generation = self._state, self._state.generation
        orphans, self._orphans = self._orphans, deque()
        until_s = state.now_s + STEP_TIMEOUT_S
        while orphans:
            if state.is_recovering or state.generation != generation:
                return _INTERRUPTED
            if state.now_s > until_s:
                return f"cannot reclaim {len(orphans)} records: {_TIMED_OUT.error}"
            for _ in range(min(BATCH_SIZE, len(orphans))):
                if not state.records.reclaim(*(record := orphans.popleft())):
                    orphans.append(record)
            await self._runner.sleep(_PAUSE_S)
        return ""
