# SPDX-License-Identifier: GPL-3.0-or-later
"""How the leader handles remote nodes. They take no part in recoveries, which need many round trips.

Before a recovery, the leader stops each remote member and fetches its records, or waits until its lease has
expired. The main site then recovers alone, with these records. Afterwards the leader admits each remote node
while the main site serves. That node begins without volatile records.

If all remote members are lost and nothing else has happened, there is no recovery: the main site reclaims
their records while it serves (`sites.reclaims`).

Source: docs/decisions/020.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.jobs import Jobs
from ctdbpy.core.membership.profiles import was_shut_out
from ctdbpy.core.messaging.routing import DISCONNECTED, TIMED_OUT, ControlRouter
from ctdbpy.core.procedures import Procedure, Promise, Runner
from ctdbpy.core.records.commit_numbers import read_commit_number
from ctdbpy.core.records.histories import Histories
from ctdbpy.core.records.remote_commits import RemoteCommits
from ctdbpy.core.recovery.control_round import ControlRound, RecoveryError
from ctdbpy.core.recovery.rebuild import ATTACH_CONTROLS, KIND_FLAGS
from ctdbpy.core.recovery.remote_copies import RemoteSnapshot, decode_copies, fetch, is_volatile
from ctdbpy.core.sites.commit_replication import CommitReplication
from ctdbpy.core.sites.rtt import EXTRA_MAX_S
from ctdbpy.core.state import Database, State
from ctdbpy.wire.codecs import U32, U64, Str0
from ctdbpy.wire.constants import BROADCAST_CONNECTED, INVALID_GENERATION, ControlFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.sites import Reclaim, ReclaimStep, RemoteCopy
from ctdbpy.wire.srvids import SRVID_RECONFIGURE
from ctdbpy.wire.structures import TransDb, VnnMap

#: How long a node waits to be admitted, by the number of its failures in a row. The last value repeats.
BACKOFF_S: Final = (0.0, 0.0, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0)
#: A member's failures are forgotten after this time.
STABLE_S: Final = 3.0
#: From this many failures in a row, the leader sets a warning.
FAILURES_TO_REPORT: Final = 4


@dataclass(slots=True)
class _Remote:
    """What this leader knows about one remote node."""

    #: The node may serve, or have records that count. A new leader has to assume so.
    may_own_records: bool = True
    #: The node has confirmed that it serves.
    is_serving: bool = False
    #: STAND_BY has failed. The next recovery continues without the node, when its lease has expired.
    stop_failed: bool = False
    #: A recovery was made for databases that only this node has.
    has_caused_recovery: bool = False
    failures: int = 0
    fetched: RemoteSnapshot | None = None
    #: By database: the generation of its copy, if that has the same history as the main site's.
    current: Mapping[int, int] = field(default_factory=dict)
    #: Admits the node, and then sends it commits.
    procedure: Procedure[None] | None = None
    replication: CommitReplication | None = None


@dataclass(eq=False, repr=False)
class RemoteNodes:
    """Stops remote nodes before recoveries, and admits them afterwards."""

    _state: State
    _runner: Runner
    _routing: ControlRouter
    _jobs: Jobs
    _commits: RemoteCommits
    _histories: Histories
    _on_admitted: Callable[[], None]

    def __post_init__(self) -> None:
        self._nodes: dict[int, _Remote] = {}
        #: The generation into which nodes are admitted. Invalid until this leader's next recovery is done.
        self._generation = INVALID_GENERATION
        #: By database: how often it had been thawed after that recovery. A wipe or restore thaws it again.
        self._thaws: dict[int, int] = {}
        #: Equals `reason` if a member is lost, and its records may be reclaimed without a recovery.
        self._reclaim_reason = ""
        self._rounds = 0
        #: Nodes are admitted one at a time. Done when the last admission has ended.
        self._admission: Promise[None] | None = None
        #: Why a recovery is needed although the main site serves, "" if none is.
        self.reason = ""

    def reconcile(self, *, is_leader: bool) -> None:
        """Admit nodes that are ready, and note members that are lost."""
        state, sites = self._state, self._state.sites
        remote = sites.remote if is_leader else frozenset()
        if not remote and not self._nodes:
            return
        for pnn in sorted(self._nodes.keys() - remote):
            self._end_lease(pnn)
            self._cancel_procedure(self._nodes.pop(pnn))
            state.set_warning(f"remote node {pnn}", None)
        if not is_leader:
            self._generation, self.reason = INVALID_GENERATION, ""
        for pnn in sorted(remote):
            if pnn not in self._nodes:
                self._nodes[pnn] = _Remote()
                # A former leader gives leases until its own has ended.
                sites.inherited_until_s[pnn] = state.now_s + 2 * state.heartbeat_timeout_s + EXTRA_MAX_S
            node, peer = self._nodes[pnn], state.nodes[pnn]
            if not peer.is_connected:
                self._end_lease(pnn)
            if not peer.is_active:
                self.on_lost(pnn, "it is stopped or banned" if peer.is_connected else "it cannot be reached")
                self._cancel_procedure(node)
            elif node.procedure is None and self._may_admit and pnn in sites.rtt_s and pnn in state.profiles:
                node.procedure = self._runner.spawn(f"take in node {pnn}", self._supervise(pnn, node))

    def validate(self) -> None:
        """Assert that only the leader handles remote nodes, and that none can serve without its knowledge."""
        state, sites = self._state, self._state.sites
        assert self._nodes.keys() == (sites.remote if state.is_leader else set()), self._nodes.keys()
        assert sites.leased <= self._nodes.keys(), sites.leased
        assert all(state.nodes[pnn].is_connected for pnn in sites.leased), sites.leased
        for pnn, node in self._nodes.items():
            assert node.procedure is not None or not (node.is_serving or node.replication), pnn
            if node.is_serving:
                assert node.may_own_records and node.fetched is None and pnn in sites.leased, pnn

    def on_lost(self, pnn: int, why: str) -> None:
        """If this node is a remote member, the main site has to reclaim its records."""
        if pnn in self._nodes and pnn in self._state.sites.members and not self.reason:
            self.reason = self._reclaim_reason = f"remote node {pnn} does not take part any more: {why}"
            self._nodes[pnn].failures += 1

    def on_recovery_request(self, pnn: int) -> None:
        """Count a remote member as lost. A request that it sent before it was admitted is ignored."""
        if pnn in self._nodes and self._nodes[pnn].is_serving:
            self.on_lost(pnn, "it asks for a recovery")

    # -- around a recovery --------------------------------------------------------------------------

    @property
    def are_stopped(self) -> bool:
        """True if `stop` has nothing to do."""
        is_quiet = bool(self.reason) and not any(node.procedure for node in self._nodes.values())
        return not self._nodes or (is_quiet and not self._stoppable())

    async def stop(self, reason: str) -> None:
        """Stop the connected nodes that may serve, and fetch their records."""
        self.reason = self.reason or reason
        for node in self._nodes.values():
            self._cancel_procedure(node)
        stops = [self._stop(pnn, self._nodes[pnn]) for pnn in self._stoppable()]
        await self._runner.gather("stop remote nodes", stops)

    def lease_wait_s(self) -> float:
        """Seconds until the last lease expires among the remote nodes that the leader could not stop."""
        return max(map(self._state.remote_lease_s, self._unstopped()), default=0.0)

    def reclaim_reason(self) -> str:
        """If all remote members are lost, and `reclaim` can do without a recovery: `reason`. Otherwise ""."""
        state = self._state
        is_serving = not state.is_recovering and state.generation == self._generation
        return self._reclaim_reason if is_serving and not self.fetched_copies() else ""

    async def reclaim(self) -> None:
        """Have the main site reclaim the records of the remote members. Their leases must have ended."""
        state, controls = self._state, self._new_round()
        began_s, reason, self._reclaim_reason = state.now_s, self._reclaim_reason, ""
        lost = state.sites.members
        nodes = sorted(state.membership.admitted | {state.pnn, *state.lmasters})
        try:
            for step in ReclaimStep:
                await controls.call_all(nodes, Control.RECLAIM, Reclaim(self._generation, step).pack())
        except RecoveryError as failure:
            state.log(LogLevel.NOTICE, f"a recovery has to reclaim the records of remote nodes: {failure}")
            return
        self.reason = ""
        for pnn in self._nodes.keys() & lost:
            self._nodes[pnn].may_own_records = self._nodes[pnn].stop_failed = False
        state.send_message(BROADCAST_CONNECTED, SRVID_RECONFIGURE, b"")
        state.log(LogLevel.NOTICE, f"records reclaimed in {state.now_s - began_s:.3f} s: {reason}")

    def fetched_copies(self) -> dict[int, RemoteSnapshot]:
        """The copies of the stopped nodes. A copy is excluded once the main site has reclaimed it."""
        result = {}
        for pnn, node in self._nodes.items():
            if node.fetched is not None:
                copies = {
                    db_id: copy
                    for db_id, copy in node.fetched.copies.items()
                    if not (is_volatile(copy) and was_shut_out(self._state, pnn, copy.generation))
                }
                result[pnn] = RemoteSnapshot(copies, node.fetched.buffers)
        return result

    def discard(self, pnn: int) -> None:
        """A recovery has failed because of this node's copies. The next one continues without them."""
        if pnn in self._nodes:
            self._nodes[pnn].fetched = RemoteSnapshot({}, {})

    def on_recovered(self, current: Mapping[int, Mapping[int, int]]) -> None:
        """The main site has recovered. current: as `Rebuild.current_remote_copies`."""
        self._generation, self.reason = self._state.generation, ""
        self._thaws = {db_id: database.thaws for db_id, database in self._state.databases.items()}
        for pnn, node in self._nodes.items():
            node.may_own_records = node.stop_failed = False
            node.fetched, node.current = None, current.get(pnn, {})

    def _unstopped(self) -> list[int]:
        return [pnn for pnn, node in self._nodes.items() if node.may_own_records and node.fetched is None]

    def _stoppable(self) -> list[int]:
        linked = self._state.linked
        return [pnn for pnn in self._unstopped() if pnn in linked and not self._nodes[pnn].stop_failed]

    async def _stop(self, pnn: int, node: _Remote) -> None:
        state, controls = self._state, self._new_round()
        try:
            fetched = await fetch(controls, self._routing, pnn)
            await self._attach_locally(controls, fetched.copies.values())
        except RecoveryError as failure:
            state.log(LogLevel.WARNING, f"cannot fetch the records of remote node {pnn}: {failure}")
            node.stop_failed = True
            self._end_lease(pnn)
        else:
            node.fetched = fetched
            state.sites.inherited_until_s.pop(pnn, None)

    def _end_lease(self, pnn: int) -> None:
        state, sites = self._state, self._state.sites
        if pnn in sites.leased:
            sites.leased.remove(pnn)
            sites.leased_until_s[pnn] = (
                state.now_s + state.heartbeat_timeout_s + sites.extra_timeout_s.get(pnn, EXTRA_MAX_S)
            )

    def _cancel_procedure(self, node: _Remote) -> None:
        if node.procedure is not None:
            node.procedure.cancel()
        node.procedure, node.replication, node.is_serving = None, None, False

    # -- admitting a node ---------------------------------------------------------------------------

    @property
    def _may_admit(self) -> bool:
        state = self._state
        return not self.reason and not state.is_recovering and state.generation == self._generation

    async def _supervise(self, pnn: int, node: _Remote) -> None:
        """Admit a node, and send it commits for as long as it is a member."""
        state = self._state
        if wait_s := BACKOFF_S[min(node.failures, len(BACKOFF_S) - 1)]:
            self._end_lease(pnn)
            await self._runner.sleep(wait_s)
        try:
            if self._may_admit:
                await self._join(pnn, node)
        except RecoveryError as failure:
            problem = codes.REMOTE_NODE_FAILING(peer=pnn, failure=failure)
            state.log(LogLevel.WARNING if node.failures else LogLevel.INFO, problem.text)
            if pnn in state.sites.members:
                self.on_lost(pnn, str(failure))
            elif self._may_admit:
                node.failures += 1
            if node.failures >= FAILURES_TO_REPORT:
                state.set_warning(f"remote node {pnn}", problem)
        node.procedure = None
        self._cancel_procedure(node)

    async def _join(self, pnn: int, node: _Remote) -> None:
        state, controls = self._state, self._new_round()
        began_s = state.now_s
        state.sites.leased.add(pnn)
        replication = node.replication = CommitReplication(
            controls, self._routing, self._jobs, self._commits, self._histories, pnn
        )
        await self._prepare(controls, pnn, node, replication)
        while self._admission is not None and not self._admission.done:
            await self._admission
        admission = self._admission = Promise()
        try:
            await self._admit(controls, pnn, node)
        finally:
            admission.resolve(None)
        state.log(LogLevel.NOTICE, f"remote node {pnn} takes part after {state.now_s - began_s:.3f} s")
        state.set_warning(f"remote node {pnn}", None)
        self._routing.send_noreply(pnn, Control.END_RECOVERY)
        self._on_admitted()
        await self._runner.gather("remote member", [replication.send(), self._watch(pnn, node)])

    async def _prepare(
        self, controls: ControlRound, pnn: int, node: _Remote, replication: CommitReplication
    ) -> None:
        """Give the node the map, empty volatile databases, and the leader's copies of all others."""
        state = self._state
        steps = [
            (Control.STAND_BY, U64.pack(0)),
            (Control.START_RECOVERY, b""),
            (Control.SETVNNMAP, VnnMap(self._generation, state.lmasters, state.has_ranges).pack()),
        ]
        reply = (await controls.call_in_order(pnn, steps, pipelined=True))[0]
        copies = {each.db_id: each for each in decode_copies(reply, pnn)}
        await self._attach_locally(controls, copies.values())
        await self._save_sole_copies(pnn, node, copies.values())

        async def prepare(database: Database) -> None:
            copy = copies.get(database.db_id)
            if copy is None:
                await _attach(controls, pnn, database.name, database.flags)
            if database.is_volatile:
                await self._wipe(controls, pnn, database.db_id)
            elif copy is not None and self._has_same_history(node, copy):
                await replication.resync(database, copy.number)
            else:
                await replication.resync(database)

        await self._runner.gather("prepare", [prepare(each) for each in state.databases.values()])

    def _has_same_history(self, node: _Remote, copy: RemoteCopy) -> bool:
        """True if only commits can make this copy differ from the leader's."""
        is_current = copy.generation in (self._generation, node.current.get(copy.db_id))
        return is_current and not self._was_replaced(copy.db_id)

    def _was_replaced(self, db_id: int) -> bool:
        return self._state.databases[db_id].thaws != self._thaws.get(db_id, 0)

    async def _save_sole_copies(self, pnn: int, node: _Remote, copies: Collection[RemoteCopy]) -> None:
        """If the main site has no commit of a database that the node has, recover with the node's copy."""
        state = self._state
        for copy in copies:
            if (
                node.has_caused_recovery
                or is_volatile(copy)
                or not copy.number
                or self._was_replaced(copy.db_id)
            ):
                continue
            if await read_commit_number(state, self._runner, state.databases[copy.db_id]) == 0:
                node.has_caused_recovery = node.may_own_records = True
                self.reason = self.reason or f"only remote node {pnn} has the records of {copy.name!r}"
                raise RecoveryError(self.reason)

    async def _wipe(self, controls: ControlRound, pnn: int, db_id: int) -> None:
        transaction = TransDb(db_id, self._generation).pack()
        steps = [
            (Control.DB_FREEZE, U32.pack(db_id)),
            (Control.DB_TRANSACTION_START, transaction),
            (Control.WIPE_DATABASE, transaction),
        ]
        await controls.call_in_order(pnn, steps, pipelined=True)
        # Only now: if the wipe had failed, the commit would make old records current.
        await controls.call_all([pnn], Control.DB_TRANSACTION_COMMIT, transaction)

    async def _admit(self, controls: ControlRound, pnn: int, node: _Remote) -> None:
        """Tell all members about the new one, then let it serve. Raises RecoveryError."""
        state, generation = self._state, self._generation
        members, before = sorted(state.record_holders()), sorted(state.sites.members)
        node.may_own_records = False
        try:
            await controls.call_all(
                members, Control.SET_REMOTE_MEMBERS, VnnMap(generation, (*before, pnn)).pack()
            )
            node.may_own_records = True
            reply = await self._routing.call(pnn, Control.RESUME, VnnMap(generation, (*members, pnn)).pack())
            if not reply.is_good:
                node.may_own_records = reply.error in (DISCONNECTED, TIMED_OUT)
                raise RecoveryError(reply.error)
        except RecoveryError:
            if not node.may_own_records:
                # It has not served, so it can leave without a recovery.
                await controls.call_all(
                    members, Control.SET_REMOTE_MEMBERS, VnnMap(generation, tuple(before)).pack()
                )
            raise
        node.is_serving, node.has_caused_recovery = True, False

    async def _watch(self, pnn: int, node: _Remote) -> None:
        """Ask a member regularly whether it still serves."""
        state = self._state
        stable_s = state.now_s + STABLE_S
        while (reply := await self._routing.call(pnn, Control.GET_RECMODE)).status == RecoveryMode.NORMAL:
            if state.now_s >= stable_s:
                node.failures = 0
            await self._runner.sleep(max(state.tunables.recover_interval, 1))
        self.on_lost(pnn, reply.error or "it does not serve")

    def on_commit_stored(self, database: Database, buffer: bytes) -> None:
        """The leader has stored a commit: replicate it to the remote nodes."""
        for node in self._nodes.values():
            if node.replication is not None:
                node.replication.add(database, buffer)

    async def _attach_locally(self, controls: ControlRound, copies: Collection[RemoteCopy]) -> None:
        """Attach the databases that only the remote node has. Raises RecoveryError."""
        for copy in copies:
            known = self._state.databases.get(copy.db_id)
            if known is None:
                await _attach(controls, self._state.pnn, copy.name, copy.flags)
                known = self._state.databases.get(copy.db_id)
            if known is None or (known.flags ^ copy.flags) & KIND_FLAGS:
                raise RecoveryError(f"it has {copy.name!r} as another kind of database than the main site")

    def _new_round(self) -> ControlRound:
        self._rounds += 1
        return ControlRound(
            self._state, self._runner, self._routing, self._state.generation, channel=self._rounds
        )


async def _attach(controls: ControlRound, pnn: int, name: str, flags: int) -> None:
    await controls.call_all(
        [pnn], ATTACH_CONTROLS[KIND_FLAGS & flags], Str0.pack(name), flags=ControlFlag.ATTACH_RECOVERY
    )
