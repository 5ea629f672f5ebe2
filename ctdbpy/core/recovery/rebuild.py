# SPDX-License-Identifier: GPL-3.0-or-later
"""The recovery of one database: freeze it on all nodes, merge their copies, store the result there, thaw.

If a step fails on any node, the whole recovery is repeated. Each node keeps its old records until COMMIT, so
nothing is lost if a node dies before.

For a volatile database, only copies of the latest generation are merged. So a node brings no stale records
back if others recovered without it. If a recovery fails after some nodes have committed, their copies are the
ones that count in the next.

For any other database, one copy is chosen: see `sources`.

That is the full rebuild. For most volatile databases a `directory_rebuild` takes the place of the merge
(`rebuild_choice`). Those that are empty on all nodes only get the new generation.

Source: docs/reference 7.10; docs/decisions/040.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.jobs import Jobs
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Runner
from ctdbpy.core.records.ancestry import is_empty, knows_replacements, with_new_epoch
from ctdbpy.core.records.histories import Histories
from ctdbpy.core.recovery.control_round import ControlRound, RecoveryError, Step, decode_reply
from ctdbpy.core.recovery.directory_rebuild import prepare_directory
from ctdbpy.core.recovery.generations import is_later, latest
from ctdbpy.core.recovery.inactive_copies import report_lost_copy
from ctdbpy.core.recovery.pulls import CopyPull, MergedRecords
from ctdbpy.core.recovery.rebuild_choice import RebuildFacts, why_full_rebuild
from ctdbpy.core.recovery.remote_copies import RemoteSnapshot
from ctdbpy.core.recovery.sources import SourceSelector, has_histories
from ctdbpy.core.state import State
from ctdbpy.wire.codecs import U32, Str0
from ctdbpy.wire.constants import INVALID_GENERATION, LMASTER_ANY, ControlFlag, DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.directory import DirectoryPlan
from ctdbpy.wire.histories import UNDECIDED, Content, Copy, DbHistory
from ctdbpy.wire.profiles import CONFIRMED_COPIES
from ctdbpy.wire.records import EMPTY_COPY
from ctdbpy.wire.structures import PullDbExt, TransDb

ATTACH_CONTROLS = {
    DbFlag(0): Control.DB_ATTACH,
    DbFlag.PERSISTENT: Control.DB_ATTACH_PERSISTENT,
    DbFlag.REPLICATED: Control.DB_ATTACH_REPLICATED,
}
KIND_FLAGS = DbFlag.PERSISTENT | DbFlag.REPLICATED


@dataclass(frozen=True, slots=True)
class DatabaseToRebuild:
    """A database to rebuild: its kind, and the nodes that have it attached already."""

    db_id: int
    flags: DbFlag
    holders: tuple[int, ...]

    @property
    def is_volatile(self) -> bool:
        return not self.flags & KIND_FLAGS


class Rebuild(ControlRound):
    """Rebuilds databases for a new generation on a set of nodes, this one included.

    generations: by node and database, the generation of the copy there. Copies without an entry always count,
    as C daemons do not report generations. A node with an entry runs ctdbpy, and accepts pipelined requests.
    inactive: by node, the databases to merge as they were when that node was banned or stopped.
    remote: the copies of remote nodes. These nodes do not get the result; `generations` has them, too.
    leaving: drained nodes, whose timeouts count only time without progress, like those of members.
    """

    def __init__(
        self,
        state: State,
        runner: Runner,
        routing: ControlRouter,
        jobs: Jobs,
        histories: Histories,
        nodes: list[int],
        generation: int,
        generations: Mapping[int, Mapping[int, int]],
        timeouts: Mapping[int, float],
        inactive: Mapping[int, frozenset[int]],
        remote: Mapping[int, RemoteSnapshot],
        leaving: Collection[int],
        facts: RebuildFacts,
    ) -> None:
        super().__init__(state, runner, routing, generation, timeouts, members={*nodes, *leaving})
        self._jobs = jobs
        self.sources = SourceSelector(self, routing, histories, nodes)
        #: Pulls the winning copy from a banned or stopped node: `timeouts` is too short for that.
        self._slow_controls = ControlRound(state, runner, routing, generation, channel=0xFF)
        self._nodes = nodes
        self._others = [pnn for pnn in nodes if pnn != state.pnn]
        self._generation = generation
        self._generations = generations
        self._inactive = inactive
        self._remote = remote
        #: By remote node and database: the generation of a copy that is not outdated.
        self.current_remote_copies: dict[int, dict[int, int]] = {}
        self._logged_stale: set[int] = set()
        self._facts = facts
        #: By database: the banned or stopped nodes whose copies its rebuild has used.
        self._used_inactive: dict[int, set[int]] = {}
        #: The names of the volatile databases with records, by the reason for their full rebuild, or by "".
        self._choices: dict[str, list[str]] = {}

    async def dry_run(self, pnn: int) -> None:
        """Let a joining node prove that it can work on its databases, while the others still serve.

        A node that does not report generations is not asked. Raises RecoveryError.
        """
        probes = []
        for db_id in self._generations.get(pnn, ()):
            packed_id, transaction = U32.pack(db_id), TransDb(db_id, self._generation).pack()
            steps = [
                (Control.DB_FREEZE, packed_id),
                (Control.DB_TRANSACTION_START, transaction),
                (Control.DB_TRANSACTION_CANCEL, packed_id),
            ]
            probes.append(self.call_in_order(pnn, steps, pipelined=True))
        await self.runner.gather("rehearse", probes)

    async def run(self, spec: DatabaseToRebuild) -> int:
        """Rebuild one database; returns the number of records sent to all nodes. Raises RecoveryError."""
        packed_id = U32.pack(spec.db_id)
        transaction = TransDb(spec.db_id, self._generation).pack()
        await self._attach(spec)
        frozen = await self.call_all(self._nodes, Control.DB_FREEZE, packed_id)
        history: list[Step] = []
        if spec.is_volatile:
            sources = self._current_sources(spec.db_id)
        else:
            # Nodes report sequence numbers only inside a transaction.
            await self.call_all(self._nodes, Control.DB_TRANSACTION_START, transaction)
            source, copy = await self._choose_source(spec.db_id)
            if spec.db_id in self.sources.undecided and source in self._nodes:
                await self._leave_copies(spec.db_id, copy)
                return 0
            sources = [source]
            if has_histories(self.state, source):
                new_history = with_new_epoch(copy, self._generation, copy.content, len(self._nodes))
                history = [(Control.SET_HISTORY, DbHistory(spec.db_id, new_history).pack())]
        inactive = [pnn for pnn, db_ids in self._inactive.items() if spec.db_id in db_ids]
        if all(pnn in frozen and frozen[pnn].data == EMPTY_COPY for pnn in (*frozen, *sources, *inactive)):
            await self.call_all(self._nodes, Control.KEEP_EMPTY, transaction)
            await self.call_all(self._nodes, Control.DB_THAW, packed_id)
            return 0
        if spec.is_volatile and await self._try_directory(spec.db_id, sorted({*sources, *inactive})):
            await self._commit(spec.db_id)
            return 0
        table, srvid = self._create_table(spec, sources), self.new_srvid()
        prepared = [self._prepare(pnn, spec, table, pnn in sources, srvid) for pnn in self._nodes]
        saved = [self._merge_inactive(pnn, spec, table) for pnn in inactive if pnn not in self._nodes]
        nonmembers = [self._merge_nonmember(pnn, spec, table) for pnn in sources if pnn not in self._nodes]
        announced = [
            self.call_in_order(pnn, history, pipelined=True) for pnn in self.sources.with_histories if history
        ]
        await self.runner.gather(
            "prepare", [table.wait_for_local_copy(), *prepared, *saved, *nonmembers, *announced]
        )
        count = await table.distribute(self._others, srvid)
        await self._confirm(spec, count)
        await self._commit(spec.db_id)
        return count

    def log_choices(self) -> None:
        """Say in which way the volatile databases were rebuilt, and why."""
        for reason, names in self._choices.items():
            listed = ", ".join(sorted(names))
            text = f"full rebuild of {listed}: {reason}" if reason else f"directory rebuild of {listed}"
            self.state.log(LogLevel.NOTICE, text)

    async def _try_directory(self, db_id: int, sources: list[int]) -> bool:
        """Prepare a directory rebuild. False if the database needs a full one. Raises RecoveryError."""
        state = self.state
        name = state.databases[db_id].name
        reason = why_full_rebuild(self._facts, db_id, sources)
        if not reason:
            (base,) = self._facts.generations_of(db_id, sources)
            plan = DirectoryPlan(
                db_id=db_id,
                generation=self._generation,
                base=base,
                has_ranges=state.has_ranges,
                lmasters=state.lmasters,
                members=tuple(self._nodes),
                sources=tuple(sources),
            )
            suspects = [pnn for pnn in sources if pnn not in self._members]
            used, reason = await prepare_directory(self, self._routing, plan, suspects)
            if not reason:
                self._used_inactive[db_id] = set(used) - set(self._nodes)
        self._choices.setdefault(reason, []).append(name)
        return not reason

    async def _commit(self, db_id: int) -> None:
        """Commit the transaction on all nodes, and thaw the database."""
        packed_id, transaction = U32.pack(db_id), TransDb(db_id, self._generation).pack()
        if all(map(self._runs_ctdbpy, self._nodes)):
            last = [(Control.DB_TRANSACTION_COMMIT, transaction), (Control.DB_THAW, packed_id)]
            await self.runner.gather(
                "commit", [self.call_in_order(pnn, last, pipelined=True) for pnn in self._nodes]
            )
        else:
            # A thawed node sends calls at once. ctdbd loses those that arrive before its own commit.
            await self.call_all(self._nodes, Control.DB_TRANSACTION_COMMIT, transaction)
            await self.call_all(self._nodes, Control.DB_THAW, packed_id)
        self._confirm_inactive_copies(db_id)

    def _confirm_inactive_copies(self, db_id: int) -> None:
        """Tell drained nodes that the members have their records. A drain fails without this proof.

        Each database is confirmed at once: if another one fails, the next recovery finds this copy stale.
        """
        state, rebuilt = self.state, TransDb(db_id, self._generation).pack()
        for pnn in sorted(self._used_inactive.get(db_id, ())):
            if state.nodes[pnn].is_drained and state.has_feature(pnn, CONFIRMED_COPIES):
                # The recovery does not depend on the answer.
                self._routing.call(pnn, Control.CONFIRM_LEFT_COPY, rebuilt, timeout_s=self.timeout_s)

    async def _leave_copies(self, db_id: int, copy: Copy) -> None:
        """Begin an epoch in which each node has the records that it has now."""
        history = with_new_epoch(copy, self._generation, copy.content, len(self._nodes), UNDECIDED)
        await self.call_all(self._nodes, Control.SET_HISTORY, DbHistory(db_id, history).pack())
        await self.call_all(
            self._nodes, Control.DB_TRANSACTION_COMMIT, TransDb(db_id, self._generation).pack()
        )
        await self.call_all(self._nodes, Control.DB_THAW, U32.pack(db_id))

    async def _attach(self, spec: DatabaseToRebuild) -> None:
        """Have the database attached on every node."""
        missing = [pnn for pnn in self._nodes if pnn not in spec.holders]
        if not missing:
            return
        holder = spec.holders[0]
        reply = await self.call(holder, Control.GET_DBNAME, U32.pack(spec.db_id))
        name = decode_reply(Str0, reply, f"the name of database {spec.db_id:#010x}", holder)
        opcode = ATTACH_CONTROLS[spec.flags & KIND_FLAGS]
        await self.call_all(missing, opcode, Str0.pack(name), flags=ControlFlag.ATTACH_RECOVERY)

    async def _choose_source(self, db_id: int) -> tuple[int, Copy]:
        """The one node whose copy of a persistent or replicated database counts, and that copy."""
        best, winner = await self.sources.choose(db_id)
        is_blank = is_empty(winner)
        for pnn, fetched in self._remote.items():
            if (copy := fetched.copies.get(db_id)) is None:
                continue
            ours, theirs = self._latest(self._nodes, db_id), self._latest([pnn], db_id)
            is_current = theirs != INVALID_GENERATION and not is_later(ours, theirs)
            # Its clients may have seen a commit that only a dead leader had stored.
            if (is_current or is_blank) and copy.number > winner.content.number and pnn in self.state.linked:
                ahead = Copy(Content(copy.number))
                if has_histories(self.state, pnn):
                    ahead = await self.sources.describe(pnn, db_id)
                if not ahead.is_damaged and (not ahead.history.epochs or knows_replacements(ahead, winner)):
                    best, winner = pnn, ahead
            if is_current and theirs == self._latest([best], db_id) and copy.number <= winner.content.number:
                self.current_remote_copies.setdefault(pnn, {})[db_id] = copy.generation
        return best, winner

    def _latest(self, nodes: list[int], db_id: int) -> int:
        return latest(self._generations.get(pnn, {}).get(db_id, INVALID_GENERATION) for pnn in nodes)

    async def _merge_nonmember(self, pnn: int, spec: DatabaseToRebuild, table: MergedRecords) -> None:
        """Get a remote or inactive node's copy into the table. Only volatile records are here already."""
        if spec.is_volatile:
            for ended in [table.add(pnn, each) for each in self._remote[pnn].buffers[spec.db_id]]:
                await table.count(ended, pnn)
            return
        pull = CopyPull(self._slow_controls, table, spec.db_id, pnn)
        try:
            await pull.complete(await self._slow_controls.call(pnn, Control.DB_PULL, pull.request))
        finally:
            pull.close()

    def _current_sources(self, db_id: int) -> list[int]:
        """Which nodes' copies of a volatile database count: all that are not known to be outdated."""
        known = {pnn: by_db[db_id] for pnn, by_db in self._generations.items() if db_id in by_db}
        nodes = self._nodes + [
            pnn
            for pnn, fetched in self._remote.items()
            if known.get(pnn, INVALID_GENERATION) != INVALID_GENERATION and fetched.copies[db_id].number
        ]
        last = self._latest(nodes, db_id)
        state = self.state
        has_served = state.policy.uses_leases and bool(state.membership.trusted_generations)
        if has_served and last == INVALID_GENERATION and state.pnn not in known:
            # The members have served without this database, or have attached it since they were asked.
            last = state.generation
        stale = [pnn for pnn in nodes if pnn in known and is_later(last, known[pnn])]
        for pnn in stale:
            if pnn not in self._logged_stale:
                self._logged_stale.add(pnn)
                text = f"node {pnn} has stale copies, for example of database {db_id:#010x}"
                self.state.log(LogLevel.NOTICE, f"{text}: others recovered without it, so these do not count")
        return [pnn for pnn in nodes if pnn not in stale]

    def _create_table(self, spec: DatabaseToRebuild, sources: list[int]) -> MergedRecords:
        """The table in which copies are merged. It begins with this node's own copy, if that counts."""
        database = self.state.databases.get(spec.db_id)
        if database is None or not database.is_frozen:
            raise RecoveryError(
                f"database {spec.db_id:#010x} is no longer frozen on this node", self.state.pnn
            )
        was_inactive = spec.db_id in self._inactive.get(self.state.pnn, ())
        include_local = was_inactive or (self.state.pnn in sources and not database.is_invalid)
        return MergedRecords(self, self._jobs, database, include_local=include_local)

    async def _prepare(
        self, pnn: int, spec: DatabaseToRebuild, table: MergedRecords, is_source: bool, srvid: int
    ) -> None:
        """Get a node's copy into the table, if it counts, and prepare the node to receive the result."""
        transaction = TransDb(spec.db_id, self._generation).pack()
        steps: list[Step] = [(Control.WIPE_DATABASE, transaction)]
        if spec.is_volatile:
            steps.insert(0, (Control.DB_TRANSACTION_START, transaction))
        if pnn == self.state.pnn:
            await self.call_in_order(pnn, steps, pipelined=True)
            return
        steps.append((Control.DB_PUSH_START, PullDbExt(spec.db_id, LMASTER_ANY, srvid).pack()))
        was_inactive = spec.db_id in self._inactive.get(pnn, ())
        if not is_source and not was_inactive:
            await self.call_in_order(pnn, steps, pipelined=self._runs_ctdbpy(pnn))
            return
        pull = CopyPull(self, table, spec.db_id, pnn)
        try:
            # Pull before the transaction begins: libtdb reads more slowly inside one. A C daemon gets its
            # requests in the order that its own leaders use.
            index = 0 if self._runs_ctdbpy(pnn) else len(steps) - 2
            steps.insert(index, (Control.PULL_LEFT_COPY if was_inactive else Control.DB_PULL, pull.request))
            replies = await self.call_in_order(pnn, steps, pipelined=self._runs_ctdbpy(pnn))
            await pull.complete(replies[index])
        finally:
            pull.close()

    async def _merge_inactive(self, pnn: int, spec: DatabaseToRebuild, table: MergedRecords) -> None:
        """Get the last changes of a banned or stopped node into the table. Failures are only logged."""
        pull = CopyPull(self, table, spec.db_id, pnn)
        try:
            (reply,) = await self.call_in_order(pnn, [(Control.PULL_LEFT_COPY, pull.request)], pipelined=True)
            await pull.complete(reply)
            self._used_inactive.setdefault(spec.db_id, set()).add(pnn)
        except RecoveryError as failure:
            report_lost_copy(self.state, pnn, spec.db_id, str(failure))
        finally:
            pull.close()

    async def _confirm(self, spec: DatabaseToRebuild, count: int) -> None:
        """Check that every node has stored all records that it was sent."""
        replies = await self.call_all(self._others, Control.DB_PUSH_CONFIRM, U32.pack(spec.db_id))
        for pnn, reply in replies.items():
            stored = decode_reply(U32, reply, "its number of records", pnn)
            if stored != count:
                text = f"DB_PUSH_CONFIRM of {spec.db_id:#010x} on node {pnn}: {stored} of {count} records"
                raise RecoveryError(text, pnn)

    def _runs_ctdbpy(self, pnn: int) -> bool:
        return pnn == self.state.pnn or pnn in self._generations
