# SPDX-License-Identifier: GPL-3.0-or-later
"""Recovery: all active nodes get the same map and generation, and each record one owner among them.

Source: docs/internals/recovery.md; docs/reference 7.10.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from ctdbpy.core.arbitration.client import ArbiterClient
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.fencing.fencing import Fencing
from ctdbpy.core.fencing.storage import StorageRelease
from ctdbpy.core.jobs import Jobs
from ctdbpy.core.membership.bans import Bans
from ctdbpy.core.membership.flap_damping import FlapDamping
from ctdbpy.core.membership.members import announce
from ctdbpy.core.membership.profiles import KEY_RANGES, forward_profiles
from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Runner
from ctdbpy.core.records.histories import Histories
from ctdbpy.core.recovery.continuity import Continuity
from ctdbpy.core.recovery.control_round import RecoveryError, RecoverySuperseded
from ctdbpy.core.recovery.generations import latest, next_generation
from ctdbpy.core.recovery.inactive_copies import copies_to_merge
from ctdbpy.core.recovery.joint_quorum import JointQuorum
from ctdbpy.core.recovery.phases import Attempt, Phase, broken_postcondition
from ctdbpy.core.recovery.rebuild import KIND_FLAGS, DatabaseToRebuild, Rebuild
from ctdbpy.core.recovery.rebuild_choice import RebuildFacts
from ctdbpy.core.recovery.remote_copies import RemoteSnapshot
from ctdbpy.core.recovery.stale_copies import StaleCopies
from ctdbpy.core.recovery.step_down import StepDown
from ctdbpy.core.recovery.survey import inactive_timeout_s, survey_copies
from ctdbpy.core.state import FreezeState, State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import BROADCAST_CONNECTED, INVALID_GENERATION, DbFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_RECONFIGURE
from ctdbpy.wire.structures import DbIdMap, VnnMap

#: While databases are rebuilt, the leader checks this often whether the recovery can still succeed.
CHECK_INTERVAL_S: Final = 0.1


class RemoteCopies(Protocol):
    """The databases that were fetched from remote nodes before a recovery (`sites.remote_nodes`)."""

    def fetched_copies(self) -> dict[int, RemoteSnapshot]: ...

    def discard(self, pnn: int) -> None: ...

    def on_recovered(self, current: Mapping[int, Mapping[int, int]]) -> None: ...


@dataclass(eq=False, repr=False)
class Recovery:
    """Runs the recoveries of this leader, one at a time."""

    _state: State
    _runner: Runner
    _routing: ControlRouter
    _jobs: Jobs
    _bans: Bans
    _flap_damping: FlapDamping
    _fencing: Fencing
    _joint_quorum: JointQuorum
    step_down: StepDown
    _remote: RemoteCopies
    _histories: Histories
    stale: StaleCopies
    _continuity: Continuity
    storage: StorageRelease
    _arbiter: ArbiterClient

    def __post_init__(self) -> None:
        #: Nodes that have asked for another recovery since this one sent its map.
        self._requesters: set[int] = set()
        self._attempt: Attempt | None = None
        #: A postcondition that did not hold. That is a bug, unless a client has set the map or the mode.
        self._broken = ""
        #: The generation of the last recovery that has failed here while it rebuilt the databases.
        self._failed_generation: int | None = None

    @property
    def phase(self) -> Phase | None:
        """The phase of the recovery that this node leads, None if there is none."""
        return None if self._attempt is None else self._attempt.phase

    def on_request(self, pnn: int) -> None:
        """A node asks for a recovery. It will refuse to complete the current one."""
        self._requesters.add(pnn)

    async def run(self, reason: str, lmasters: tuple[int, ...], map_generations: Mapping[int, int]) -> bool:
        """Recover the cluster. Returns False if a step failed; the nodes then stay in recovery mode.

        lmasters: the nodes in the new map. map_generations: by pnn, that of each active node's current map.
        """
        state = self._state
        began_s = state.now_s
        state.log(LogLevel.NOTICE, f"recovery begins: {reason}")
        state.record_event("recovery", state.pnn, reason)
        state.recovery_reason = ""
        attempt = self._attempt = Attempt(state.main_active(), lmasters, map_generations)
        try:
            rebuild = await self._survey(attempt)
            if rebuild is None:
                state.log(LogLevel.NOTICE, "recovery ends: this node may not lead any more")
                # It is still needed, whichever node leads next.
                state.request_recovery(reason)
                return False
            for phase, step in (
                (Phase.DRY_RUN, self._dry_run),
                (Phase.START, self._start),
                (Phase.MAP, self._set_map),
                (Phase.RELEASE, self._release),
                (Phase.REBUILD, self._rebuild),
                (Phase.QUORUM, self._change_quorum),
                (Phase.RESUME, self._resume),
                (Phase.END, self._end),
            ):
                self._check_postcondition(attempt)
                attempt.enter(phase)
                await step(attempt, rebuild)
        except RecoveryError as failure:
            if attempt.phase is Phase.REBUILD:
                self._failed_generation = attempt.generation
            self._on_failure(attempt.phase, failure)
            return False
        finally:
            # This also runs if the leader's term ends, which cancels the recovery.
            if self._attempt is attempt:
                self._attempt = None
        self._continuity.on_recovered(attempt.generation, attempt.nodes)
        self._remote.on_recovered(rebuild.current_remote_copies)
        self._bans.clear_credits()
        self.step_down.on_success()
        state.send_message(BROADCAST_CONNECTED, SRVID_RECONFIGURE, b"")
        state.log(
            LogLevel.NOTICE,
            f"recovery done in {state.now_s - began_s:.3f} s: generation {attempt.generation}, "
            f"{len(state.databases)} databases, lmasters {list(lmasters)}",
        )
        return True

    def validate(self) -> None:
        """Assert that only a leader recovers, and that what earlier phases have achieved still holds."""
        assert not self._broken, self._broken
        if (attempt := self._attempt) is not None:
            assert self._state.is_leader, attempt
            assert self._state.pnn in attempt.nodes, attempt
            if attempt.phase in (Phase.RELEASE, Phase.REBUILD, Phase.QUORUM):
                broken = broken_postcondition(self._state, attempt, Phase(attempt.phase - 1))
                assert not broken, (broken, attempt)

    # -- the phases; each raises RecoveryError -----------------------------------------------------------

    async def _survey(self, attempt: Attempt) -> Rebuild | None:
        """Returns the plan for the databases, or None if this node may not lead any more."""
        state, nodes = self._state, attempt.nodes
        forward_profiles(state, nodes)
        survey = await survey_copies(state, self._routing, nodes)
        if not state.can_lead():
            return None
        copies, inactive = survey.active, survey.inactive
        remote = self._remote.fetched_copies()
        for pnn, fetched in remote.items():
            copies[pnn] = {db_id: each.generation for db_id, each in fetched.copies.items() if each.number}
        attempt.generation = self._next_generation(tuple(attempt.map_generations.values()), copies)
        effective = self._effective_generations(copies)
        to_merge = copies_to_merge(inactive, copies, effective)
        facts = RebuildFacts(
            members=tuple(nodes),
            generations=survey.with_inactive(to_merge),
            states=survey.states,
            older_nodes=survey.older_nodes,
            is_forced=bool(state.tunables.recover_full_rebuild),
            has_remote_nodes=bool(state.sites.remote),
            has_failed=self._failed_generation in attempt.map_generations.values(),
        )
        timeouts = self._flap_damping.step_timeouts(nodes)
        return Rebuild(
            state,
            self._runner,
            self._routing,
            self._jobs,
            self._histories,
            nodes,
            attempt.generation,
            effective,
            {pnn: inactive_timeout_s(pnn, survey.leaving) for pnn in inactive if pnn not in nodes} | timeouts,
            to_merge,
            remote,
            survey.leaving,
            facts,
        )

    async def _dry_run(self, attempt: Attempt, rebuild: Rebuild) -> None:
        if not self._state.is_recovering:
            joining = self._flap_damping.step_timeouts(attempt.nodes)
            await self._runner.gather("rehearse", [rebuild.dry_run(pnn) for pnn in joining])

    async def _start(self, attempt: Attempt, rebuild: Rebuild) -> None:
        await rebuild.call_all(attempt.nodes, Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))
        await rebuild.call_all(attempt.nodes, Control.START_RECOVERY)
        await self._joint_quorum.adopt(rebuild)

    async def _set_map(self, attempt: Attempt, rebuild: Rebuild) -> None:
        self._continuity.announce(attempt.generation, attempt.nodes, attempt.map_generations)
        state = self._state
        # Remote nodes join this generation afterwards.
        nodes = {*attempt.nodes, *(state.linked & state.sites.remote)}
        has_ranges = bool(state.tunables.record_ranges) and all(
            state.has_feature(pnn, KEY_RANGES) for pnn in nodes
        )
        vnnmap = VnnMap(attempt.generation, attempt.lmasters, has_ranges)
        announce(state, vnnmap, attempt.nodes)
        # A node that still wants another recovery says so again when it has the new map.
        self._requesters.clear()
        await rebuild.call_all(attempt.nodes, Control.SETVNNMAP, vnnmap.pack())

    async def _release(self, attempt: Attempt, _rebuild: Rebuild) -> None:
        """This comes before the freeze: a client may hold a record while it waits for the file system."""
        if lost := self._fencing.lost(self._state.membership.may_serve):
            # A stopped or banned node was lost before it reported that its databases are frozen.
            raise RecoveryError(f"nodes {list(lost)} were lost during the recovery, and may still run")
        if reason := await self._arbiter.record_alone():
            raise RecoverySuperseded(reason)
        await self._continuity.record_absence(attempt.generation, attempt.nodes)
        await self.storage.release_lost(attempt.nodes)

    async def _rebuild(self, attempt: Attempt, rebuild: Rebuild) -> None:
        attempt.databases = frozenset(self._state.databases)
        await self._recover_databases(rebuild, attempt.nodes, attempt.generation)

    async def _change_quorum(self, attempt: Attempt, rebuild: Rebuild) -> None:
        was_by_lock = self._state.policy.lock_is_quorum
        await self._joint_quorum.change(rebuild, attempt.nodes)
        if not was_by_lock:
            await self._continuity.record_absence(attempt.generation, attempt.nodes)

    async def _resume(self, attempt: Attempt, rebuild: Rebuild) -> None:
        await rebuild.call_all(attempt.nodes, Control.SET_RECMODE, U32.pack(RecoveryMode.NORMAL))

    async def _end(self, attempt: Attempt, rebuild: Rebuild) -> None:
        await rebuild.call_all(attempt.nodes, Control.END_RECOVERY)

    # -- failures -------------------------------------------------------------------------------------------

    def _check_postcondition(self, attempt: Attempt) -> None:
        """A daemon repeats the recovery. Tests and the simulator fail, in `validate`."""
        self._broken = broken_postcondition(self._state, attempt, attempt.phase)
        if self._broken:
            raise RecoveryError(f"it is not true that {self._broken}")

    def _on_failure(self, phase: Phase, failure: RecoveryError) -> None:
        state = self._state
        state.log(LogLevel.ERROR, f"recovery failed: {failure} (phase {phase.name})")
        if failure.pnn is not None and failure.pnn in state.sites.remote:
            self._remote.discard(failure.pnn)
            return
        self.step_down.on_failure(failure)
        # A node refuses to resume if it wants another recovery or has lost its lease. Neither is its fault.
        is_refusal = isinstance(failure, RecoverySuperseded) or (
            phase is Phase.RESUME and not failure.timed_out
        )
        if failure.pnn is not None and not is_refusal:
            self._blame(failure.pnn, failure)

    def _blame(self, pnn: int, failure: RecoveryError) -> None:
        """Hold a node back if it was joining, or if its disk is full. Otherwise give it ban credits."""
        if failure.is_disk_error and self._flap_damping.on_disk_failure(pnn, str(failure)):
            return
        if not (
            failure.is_node_fault and self._flap_damping.on_failed_join(pnn, str(failure), failure.cause)
        ):
            credits = self._bans.severe_credits if failure.timed_out else 1
            self._bans.add_credits(pnn, credits, f"a recovery failed: {failure}", failure.cause)

    # -- generations and databases ------------------------------------------------------------------------

    def _effective_generations(self, copies: dict[int, dict[int, int]]) -> dict[int, dict[int, int]]:
        """The generations by which copies are compared. INVALID_GENERATION: the copy does not count.

        If this leader served without a break, only its own generations are current. Other copies are stale,
        even if a wrong clock made them look newer. Without a quorum, all copies with a generation count
        equally, as upstream.
        """
        state = self._state
        if not state.membership.trusted_generations and state.policy.uses_leases:
            return copies

        def effective(generation: int) -> int:
            if not state.policy.uses_leases:
                return min(generation, INVALID_GENERATION + 1)
            return generation if generation in state.membership.trusted_generations else INVALID_GENERATION

        return {
            pnn: {db_id: effective(generation) for db_id, generation in generations.items()}
            for pnn, generations in copies.items()
        }

    def _next_generation(
        self, map_generations: tuple[int, ...], copies: Mapping[int, Mapping[int, int]]
    ) -> int:
        state = self._state
        of_copies = (each for generations in copies.values() for each in generations.values())
        # A stopped node has no map any more, but must not begin an earlier generation than its last one.
        own = (state.generation, state.membership.last_generation, state.data_generation)
        known = (*map_generations, *own, *of_copies, self._continuity.lock_generation)
        wall_s = state.now_s + state.config.wall_offset_s
        return next_generation(latest(known), wall_s, state.pnn, len(state.nodes))

    async def _recover_databases(self, rebuild: Rebuild, nodes: list[int], generation: int) -> None:
        """Bring every database to the new generation."""
        state = self._state
        is_freezing = any(each.freeze is FreezeState.FREEZING for each in state.databases.values())
        if nodes == [state.pnn] and not state.liveness.was_ever_linked and not is_freezing:
            # This node has been alone since it started. So it owns every record, and there are no other
            # copies to merge. A freeze that still waits for a client needs the timeouts of a rebuild.
            # Only a copy that comes from disk needs a rebuild, which begins its next epoch.
            stored, ready = [], []
            for database in state.databases.values():
                if database.is_volatile or self._histories.is_live(database):
                    state.set_db_generation(database, generation)
                    ready.append(database)
                else:
                    stored.append(DatabaseToRebuild(database.db_id, database.flags, (state.pnn,)))
            for database in [each for each in ready if each.freeze is not FreezeState.THAWED]:
                await rebuild.call_all(nodes, Control.DB_THAW, U32.pack(database.db_id))
            if stored:
                await self._rebuild_all(rebuild, nodes, stored)
            return
        maps = {**await rebuild.call_all(nodes, Control.GET_DBMAP), **await rebuild.sources.inactive_dbmaps()}
        specs = [each for each in _merge_dbmaps(maps) if not each.is_volatile or each.holders[0] in nodes]
        began_s = state.now_s
        counts = await self._rebuild_all(rebuild, nodes, specs)
        rebuild.log_choices()
        state.log(
            LogLevel.INFO,
            f"{len(specs)} databases rebuilt in {state.now_s - began_s:.3f} s, {sum(counts)} records copied",
        )

    async def _rebuild_all(
        self, rebuild: Rebuild, nodes: list[int], specs: list[DatabaseToRebuild]
    ) -> list[int]:
        """Rebuild all databases at once, and return their numbers of records. Raises RecoveryError.

        No database may wait for another: a client that holds a record of one may need a record of any other.
        If the recovery cannot give it that record any more, only the next one can. So this one is aborted
        without waiting for that client.
        """
        failures: list[RecoveryError] = []

        async def run(database: DatabaseToRebuild) -> int:
            try:
                return await rebuild.run(database)
            except RecoveryError as failure:
                failures.append(failure)
                raise

        work = self._runner.spawn("rebuild", self._runner.gather("rebuild", [run(each) for each in specs]))
        try:
            while True:
                pause = self._runner.sleep(CHECK_INTERVAL_S)
                work.when_done(partial(pause.resolve, None))
                await pause
                if work.done:
                    return work.result()
                if failures:
                    raise failures[0]
                self._check_members(nodes)
        finally:
            work.cancel()

    def _check_members(self, nodes: list[int]) -> None:
        """Raises RecoverySuperseded if one of these nodes has left, or wants another recovery."""
        state = self._state
        if state.recovery_reason:
            raise RecoverySuperseded(f"another recovery is wanted: {state.recovery_reason}", state.pnn)
        active = state.active()
        for pnn in nodes:
            if pnn not in active:
                raise RecoverySuperseded(f"node {pnn} has left")
            if pnn in self._requesters:
                raise RecoverySuperseded(f"node {pnn} wants another recovery", pnn)


def _merge_dbmaps(maps: Mapping[int, ControlReply]) -> list[DatabaseToRebuild]:
    """All databases that the nodes have. Raises RecoveryError if two nodes have one as different kinds."""
    holders: dict[int, list[int]] = {}
    kinds: dict[int, DbFlag] = {}
    for pnn, reply in maps.items():
        try:
            entries = DbIdMap.unpack(reply.data).entries
        except ProtocolError as error:
            raise RecoveryError(f"node {pnn} did not report its databases: {error}") from error
        for entry in entries:
            kind = DbFlag(entry.flags) & KIND_FLAGS
            if kinds.setdefault(entry.db_id, kind) != kind:
                raise RecoveryError(
                    f"node {pnn} has database 0x{entry.db_id:08x} as {kind!r}, others as another kind"
                )
            holders.setdefault(entry.db_id, []).append(pnn)
    return [DatabaseToRebuild(db_id, kinds[db_id], tuple(pnns)) for db_id, pnns in holders.items()]
