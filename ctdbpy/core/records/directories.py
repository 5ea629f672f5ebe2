# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's part in a directory rebuild. The leader's part is `recovery.directory_rebuild`.

The worker that keeps the database frozen has the keys and records (`store.directory`). This component passes
its batches to the other nodes, and theirs to it.

Source: docs/decisions/040.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from ctdbpy.core.effects import JobKind
from ctdbpy.core.jobs import Jobs
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.records.freezes import Freezes
from ctdbpy.core.records.vacuum import Vacuum
from ctdbpy.core.state import Database, State
from ctdbpy.errors import StoreError
from ctdbpy.wire.constants import INVALID_GENERATION, DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.directory import (
    Batches,
    DirectoryData,
    DirectoryPlan,
    DirectoryStep,
    RangeRequests,
    RebuildReason,
    RebuildState,
)


@dataclass(slots=True)
class _Run:
    """The directory rebuild of one database. It ends with the worker session in which it began."""

    database: Database
    session: int
    generation: int
    is_member: bool
    #: The ranges whose lmasters this node asks for when all nodes have claimed theirs.
    lookups: Batches = field(default_factory=Batches)


@dataclass(eq=False, repr=False)
class Directories:
    """Runs the steps that the leader asks for, and answers the other nodes. Failures raise StoreError."""

    _state: State
    _routing: ControlRouter
    _jobs: Jobs
    _freezes: Freezes
    _vacuum: Vacuum

    def __post_init__(self) -> None:
        self._runs: dict[int, _Run] = {}
        self._surveyed_generation = INVALID_GENERATION

    # -- before a recovery ------------------------------------------------------------------------

    def describe(self) -> RebuildState:
        """What a leader has to know to choose how each database is rebuilt."""
        databases = [each for each in self._state.databases.values() if each.is_volatile]
        reasons = (RebuildReason(each.db_id, self._why_full_rebuild(each)) for each in databases)
        return RebuildState(
            tuple(each for each in reasons if each.text),
            tuple(each.prepared for each in databases if each.prepared is not None),
            any(client.fixed_peers for client in self._state.clients.values()),
        )

    def on_survey(self) -> None:
        """A leader relies on `describe`, so an earlier recovery must not prepare anything from now on."""
        self._runs.clear()
        self._surveyed_generation = self._state.generation

    def _why_full_rebuild(self, database: Database) -> str:
        if database.flags & DbFlag.READONLY:
            return "it has read-only copies"
        if self._state.records.has_pushes(database.db_id):
            return "it has persistent handles"
        return database.full_rebuild_reason

    # -- the leader's steps -----------------------------------------------------------------------

    async def run_step(self, database: Database, step: DirectoryStep, plan: DirectoryPlan) -> None:
        """Do one step on a frozen database."""
        match step:
            case DirectoryStep.SCAN:
                await self._scan(database, plan)
            case DirectoryStep.REPORT:
                await self._report(self._run_of(plan.db_id, plan.generation))
            case DirectoryStep.PREPARE:
                await self._prepare(self._run_of(plan.db_id, plan.generation), plan)
            case DirectoryStep.ABORT:
                await self._abort(database, plan)

    async def _scan(self, database: Database, plan: DirectoryPlan) -> None:
        """Read this node's copies, and claim the ranges that its clients use."""
        if plan.generation == self._surveyed_generation:
            raise StoreError("another recovery has begun")
        if self._state.pnn in plan.sources:
            if reason := self._why_full_rebuild(database):
                raise StoreError(reason)
            # A copy without any generation was attached during a recovery, and is empty.
            if {database.generation, database.inactive_generation} - {plan.base, INVALID_GENERATION}:
                raise StoreError(f"its copy is not of generation {plan.base}")
        run = _Run(database, database.session, plan.generation, self._state.pnn in plan.members)
        self._runs[database.db_id] = run
        ranges = RangeRequests.unpack(await self._run_job(run, JobKind.SCAN_COPIES, plan.pack()))
        run.lookups = ranges.lookups
        await self._find_lmasters(run, Control.CLAIM_RANGES, ranges.claims)

    async def _report(self, run: _Run) -> None:
        """Tell the lmasters of this node's copies."""
        await self._find_lmasters(run, Control.LOOK_UP_RANGES, run.lookups)
        while (reports := Batches.unpack(await self._run_job(run, JobKind.NEXT_REPORTS))).entries:
            await self._send(run, Control.REPORT_COPIES, reports)

    async def _prepare(self, run: _Run, plan: DirectoryPlan) -> None:
        """Fetch the orphans, and write them and the pointers in the open transaction."""
        while (keys := Batches.unpack(await self._run_job(run, JobKind.NEXT_ORPHANS))).entries:
            for pnn, records in (await self._send(run, Control.FETCH_COPIES, keys)).items():
                await self._run_job(run, JobKind.ADD_ORPHANS, records, pnn)
        await self._run_job(run, JobKind.STORE_DIRECTORY)
        run.database.prepared = plan
        # Adopted records may be empty, and the requests that former lmasters had queued are void.
        self._vacuum.request_scan(run.database)

    async def _abort(self, database: Database, plan: DirectoryPlan) -> None:
        """Undo all steps. No node has committed, and a full rebuild follows in the same generation."""
        if database.prepared is not None and database.prepared.generation == plan.generation:
            database.prepared = None
        if database.transaction == plan.generation:
            self._runs.pop(database.db_id, None)
            reply = await self._freezes.cancel(database)
            if not reply.is_good:
                raise StoreError(reply.error)

    async def _find_lmasters(self, run: _Run, opcode: Control, ranges: Batches) -> None:
        if not ranges.entries:
            return
        lmasters = b"".join((await self._send(run, opcode, ranges)).values())
        if run.is_member:
            self._state.records.learn_ranges(lmasters)
        await self._run_job(run, JobKind.LEARN_RANGES, lmasters)

    # -- requests of other nodes ------------------------------------------------------------------

    def assign_ranges(self, request: DirectoryData, pnn: int) -> bytes:
        """Give those ranges that have no lmaster to node `pnn`. Returns the lmasters of all."""
        if request.generation != self._state.generation:
            raise StoreError(f"cannot assign ranges: the generation is not {request.generation}")
        return self._state.records.assign_ranges(request.data, pnn)

    async def add_report(self, request: DirectoryData, pnn: int) -> None:
        """Node `pnn` has copies of records whose lmaster this node is."""
        run = self._run_of(request.db_id, request.generation)
        await self._run_job(run, JobKind.ADD_REPORT, request.data, pnn)

    async def read_copies(self, request: DirectoryData) -> bytes:
        """An lmaster wants to adopt these records."""
        run = self._run_of(request.db_id, request.generation)
        return await self._run_job(run, JobKind.READ_COPIES, request.data)

    # -- helpers ----------------------------------------------------------------------------------

    def _run_of(self, db_id: int, generation: int) -> _Run:
        run = self._runs.get(db_id)
        if run is None or run.generation != generation:
            raise StoreError(f"no directory rebuild of generation {generation} is in progress")
        return run

    def _check(self, run: _Run) -> None:
        """Call this after each wait: the steps do not keep other requests for the database waiting."""
        database = run.database
        if self._runs.get(database.db_id) is not run:
            raise StoreError("the directory rebuild was aborted")
        if not database.is_frozen or database.session != run.session:
            raise StoreError("the database is not frozen")
        if run.is_member and not run.generation == database.transaction == self._state.generation:
            raise StoreError(f"the recovery of generation {run.generation} has ended")

    async def _run_job(self, run: _Run, kind: JobKind, data: bytes = b"", sender: int | None = None) -> bytes:
        self._check(run)
        pnn = self._state.pnn if sender is None else sender
        outcome = await self._jobs.start(kind, run.database.db_id, data, session=run.session, pnn=pnn).ended
        if not outcome.is_good:
            raise StoreError(outcome.error)
        self._check(run)
        return outcome.data

    async def _send(self, run: _Run, opcode: Control, batches: Batches) -> dict[int, bytes]:
        """Send each batch to its node. Returns the answers by pnn."""
        timeout_s = self._state.tunables.recover_timeout
        calls = {}
        for batch in batches.entries:
            request = DirectoryData(run.database.db_id, run.generation, batch.data)
            calls[batch.pnn] = self._routing.call(batch.pnn, opcode, request.pack(), timeout_s=timeout_s)
        answers = {}
        for pnn, call in calls.items():
            reply = await call
            if not reply.is_good:
                raise StoreError(f"{opcode.name} on node {pnn}: {reply.error}")
            answers[pnn] = DirectoryData.unpack(reply.data).data
        self._check(run)
        return answers
