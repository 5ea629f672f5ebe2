# SPDX-License-Identifier: GPL-3.0-or-later
"""Stores this node's database histories and its roster (the members of the last recovery).

A copy that is about to lose commits is first saved to a file: a *kept copy*.

A TDB file is written first, the history file afterwards. So after a crash a history may be older than its
copy, but it never claims what the copy lacks. Recoveries do not wait for the history file. A commit waits
only if the file does not have the current epoch yet, or if the other of two nodes could start without it.

Source: docs/decisions/024.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import JobKind, ListKeptCopies, LogLevel, StoreHistory
from ctdbpy.core.inputs import HistoryStored, KeptCopiesListed
from ctdbpy.core.jobs import Jobs
from ctdbpy.core.procedures import PendingRequests, Procedure, Promise, Runner
from ctdbpy.core.records.ancestry import (
    UNREADABLE,
    Relation,
    compare,
    final_history,
    has_changed_at_rest,
    is_contradicted,
    validated_history,
    with_new_epoch,
)
from ctdbpy.core.records.expected_digest import ExpectedDigest
from ctdbpy.core.records.rosters import (
    DataCondition,
    DataStatus,
    Roster,
    data_statuses,
    newest_roster,
    next_roster,
    parse_roster,
)
from ctdbpy.core.state import Database, State
from ctdbpy.errors import ProtocolError, StoreError
from ctdbpy.wire.codecs import Str0
from ctdbpy.wire.constants import INVALID_GENERATION, NodeFlag
from ctdbpy.wire.histories import REPLACED, Content, Copy, History

#: After a failed write, the history file is written again after this time.
RETRY_S: Final = 10.0
_POLL_S: Final = 0.05
#: `status` names at most this many kept files of a node.
_NAMED_MAX: Final = 3
#: Begins the line of the history file that has this node's earlier number. Earlier releases skip it.
_RENUMBERED: Final = "renumbered"


@dataclass(frozen=True, slots=True)
class Renumbering:
    """This node has had another number. old_version: that of its quorum configuration then, or 0."""

    old_number: int
    old_version: int


@dataclass(slots=True)
class _Entry:
    """What this node knows about its copy of one database. The flags are those of `Copy`."""

    history: History
    is_live: bool = False
    is_complete: bool = False
    #: The freeze in which the copy was last read, and what it held.
    session: int = 0
    content: Content = field(default_factory=Content)
    is_damaged: bool = False
    #: libtdb's check has failed: lookups or commits may fail, although all records can be read.
    is_malformed: bool = False
    expected: ExpectedDigest = field(default_factory=ExpectedDigest)
    #: Whether the open transaction is a restore or a wipe, and the history that the leader sent for it.
    is_replacement: bool = False
    announced: History | None = None


class Histories:
    """The histories of this node's persistent and replicated databases, its roster, and its kept copies."""

    def __init__(self, state: State, runner: Runner, jobs: Jobs) -> None:
        self._state = state
        self._runner = runner
        self._jobs = jobs
        self._entries: dict[str, _Entry] = {}
        self._missing: dict[str, History] = {}
        self._status = DataStatus()
        self._has_served = False
        #: Until the node has served with its new number.
        self._renumbering = parse_renumbering(state.config.history)
        if self._renumbering:
            state.first_quorum_version = self._renumbering.old_version + 1
        #: The last generation in which this node has served.
        self._served_generation = INVALID_GENERATION
        self._last_counters = (0, 0)
        #: The file lacks a change that no write has been started for.
        self._is_dirty = False
        self._writing: Procedure[str] | None = None
        #: The write that adds joining nodes to the roster.
        self._roster_write: Procedure[str] | None = None
        self._retry_s = 0.0
        self._writes: PendingRequests[str] = PendingRequests()
        self._listings: PendingRequests[KeptCopiesListed] = PendingRequests()
        #: Database ids and digests of the copies that were kept since this node last served.
        self._kept: set[tuple[int, int]] = set()

    def begin(self) -> None:
        """Read the history file, after the databases on disk have been attached."""
        state = self._state
        roster, generation, stored = _parse_history_file(state.config.history)
        healthy = {each.name for each in state.databases.values() if not each.unhealthy}
        self._entries = {name: _Entry(history) for name, history in stored.items() if name in healthy}
        # Only files with such names are found at the start.
        is_incomplete = any(name.endswith(".tdb") for name in stored.keys() - healthy)
        if is_incomplete or len(healthy) < len(state.databases) or not (roster or healthy):
            self._set_status(DataCondition.LACKING, roster)
        else:
            self._set_status(DataCondition.STORED if roster else DataCondition.UNKNOWN, roster)
            state.data_generation = generation
        # The names stay in the file until a recovery has brought these databases back.
        self._missing = {name: History() for name in stored.keys() - healthy}
        self.list_kept()

    def reconcile(self) -> None:
        """Give new databases a history, update the roster, and write changes."""
        state = self._state
        if self._last_counters != (state.attaches, state.profile_changes):
            self._last_counters = (state.attaches, state.profile_changes)
            self._init_new_databases()
            self._adopt_newer_roster()
        if state.is_recovering:
            self._record_joining()
            if self._status.condition is DataCondition.RUNNING and state.own.flags & NodeFlag.STOPPED:
                self._set_status(DataCondition.STORED, self._status.roster)
            return
        if self._served_generation != state.generation:
            self._on_recovered()
        if self._is_dirty and state.now_s >= self._retry_s:
            self._write()

    @property
    def deadline_s(self) -> float | None:
        """When a failed write is repeated."""
        return self._retry_s if self._is_dirty and not self._state.is_recovering else None

    def wake(self, _now_s: float) -> None:
        self.reconcile()

    def is_live(self, database: Database) -> bool:
        """True if the copy's epoch has begun since this daemon started."""
        return self._entry(database).is_live

    def history(self, database: Database) -> History:
        return self._entry(database).history

    def expected_digest(self, database: Database) -> ExpectedDigest:
        return self._entry(database).expected

    async def verify(self, database: Database, session: int = 0) -> tuple[Content, bool]:
        """What the copy holds, and whether it is damaged. session: that of its freeze. Raises StoreError."""
        entry = self._entry(database)
        version, is_known = entry.expected.version, entry.is_live and database.is_persistent
        outcome = await self._jobs.start(JobKind.DIGEST, database.db_id, session=session).ended
        if outcome.status == errno.EBADMSG and is_known:
            return UNREADABLE, True
        if not outcome.is_good:
            raise StoreError(f"cannot read {database.name!r}: {outcome.error}")
        content = Content.unpack(outcome.data)
        if not entry.is_live and has_changed_at_rest(entry.history, content):
            entry.expected.reset(entry.history.epochs[-1].digest)
            version, is_known = entry.expected.version, True
        return content, is_known and (
            entry.expected.is_damaged(version, content.digest) or entry.is_malformed
        )

    async def scrub(self, database: Database) -> bool:
        """Whether the records or the structure of a thawed copy are damaged. Raises StoreError."""
        thaws = database.thaws
        outcome = await self._jobs.start(JobKind.CHECK, database.db_id).ended
        if database.thaws == thaws:
            self._entry(database).is_malformed = outcome.status == errno.EBADMSG
        return (await self.verify(database))[1]

    # -- a frozen database ----------------------------------------------------------------------

    async def describe(self, database: Database) -> Copy:
        """This node's copy, without the changes of an open transaction. Raises StoreError."""
        state, entry = self._state, self._entry(database)
        if not database.is_frozen:
            raise StoreError(f"cannot read {database.name!r}: it is not frozen")
        # A freeze lasts as long as a ban, so only the reading at the start of a transaction is reused.
        if entry.session != (session := database.session) or database.transaction is None:
            entry.content, entry.is_damaged = await self.verify(database, session)
            entry.session = session
        return Copy(
            entry.content,
            entry.history
            if entry.is_live or entry.is_damaged
            else validated_history(entry.history, entry.content),
            entry.is_live,
            entry.is_complete,
            is_unbroken=bool(state.membership.trusted_generations) and not state.is_inactive,
            has_served=self._has_served,
            generation=self._served_generation,
            is_damaged=entry.is_damaged,
        )

    async def read_content(self, database: Database, records: bytes = b"") -> Content:
        """What the copy holds with the changes of an open transaction. Raises StoreError.

        records: a rec_buffer to read instead.
        """
        job = self._jobs.start(JobKind.DIGEST, database.db_id, records, session=database.session)
        outcome = await job.ended
        if not outcome.is_good:
            raise StoreError(f"cannot read {database.name!r}: {outcome.error}")
        return Content.unpack(outcome.data)

    async def begin_transaction(self, database: Database, *, is_replacement: bool) -> None:
        """Record the content before a transaction begins. Raises StoreError."""
        await self.describe(database)
        entry = self._entry(database)
        entry.is_replacement, entry.announced = is_replacement, None

    def announce(self, database: Database, history: History) -> None:
        """The leader says which history the records of the open transaction have."""
        self._entry(database).announced = history

    async def prepare_commit(self, database: Database, generation: int) -> Copy:
        """Return the copy that the open transaction produces. Keep the current one if it would lose commits.

        Raises StoreError.
        """
        state, entry = self._state, self._entry(database)
        own = await self.describe(database)
        is_left = bool(entry.announced and entry.announced.is_undecided) and not state.own.is_remote
        content = own.content if is_left else await self.read_content(database)
        if self._roster_write is not None:
            # The write began with the recovery. If it fails, that is reported, and the recovery continues.
            await self._roster_write
        width = len(state.membership.members)
        if entry.is_replacement:
            return Copy(content, with_new_epoch(own, generation, content, width, REPLACED))
        incoming = Copy(content, entry.announced or History(), is_live=True)
        if is_left:
            if not own.history.is_undecided:
                # It is replaced without a question if the other nodes ever go on without this one.
                await self.keep_copy(
                    database, state.pnn, content, Relation.CORRUPTED if own.is_damaged else Relation.UNKNOWN
                )
            *earlier, last = incoming.history.epochs
            history = replace(incoming.history, epochs=(*earlier, last._replace(digest=content.digest)))
            return replace(incoming, history=history, is_damaged=own.is_damaged)
        relation = compare(own, incoming)
        if entry.announced is None and not own.is_damaged and self._seems_outdated(own, content):
            relation = Relation.ANCESTOR
        is_comparable = own.is_unbroken or incoming.history.is_undecided or own.history.is_undecided
        if is_comparable and content.number == own.content.number > 0 and not relation.is_loss:
            relation = Relation.CORRUPTED  # If it differs: all members have stored the same commits.
        if relation is Relation.ANCESTOR and is_contradicted(own, incoming.history):
            relation = Relation.CORRUPTED
        if own.is_damaged or (relation.is_loss and content != own.content):
            await self.keep_copy(database, state.pnn, own.content, relation)
        if entry.announced is not None:
            return incoming
        base = Copy(content) if relation.is_loss or relation is Relation.EMPTY else own
        return Copy(content, with_new_epoch(base, generation, content, width))

    async def on_committed(self, database: Database, copy: Copy) -> str:
        """The transaction has made the copy that `prepare_commit` returned. Returns an error text, or ""."""
        entry = self._entry(database)
        entry.content, entry.is_damaged = copy.content, copy.is_damaged
        if not copy.is_damaged:
            entry.is_malformed = False
            entry.expected.reset(copy.content.digest)
        undecided = codes.DATABASE_COPIES_UNDECIDED(database=database.name)
        self._state.set_warning(
            f"copies of {database.name}", undecided if copy.history.is_undecided else None
        )
        self._state.set_warning(f"damage of {database.name}", None)
        self._begin_epoch(database, copy.history)
        # Without the history on disk, a copy from before the restore could win after a power cut.
        return await self.sync(database) if entry.is_replacement else ""

    async def finish(self, databases: Sequence[Database]) -> None:
        """Before the daemon exits: store what these frozen databases hold, to notice later changes."""
        for database in databases:
            entry = self._entry(database)
            if entry.is_live:
                with suppress(StoreError):
                    content = (await self.describe(database)).content
                    if entry.is_damaged:  # So the next daemon finds that it does not fit its history.
                        content = replace(content, digest=entry.expected.value or 0)
                    entry.history, self._is_dirty = final_history(entry.history, content), True
        await self._flush()

    def _seems_outdated(self, own: Copy, content: Content) -> bool:
        """Whether a copy is merely older than one that comes without a history: by sequence number."""
        ahead, roster = content.number - own.content.number, self._status.roster
        others = self._state.membership.members - {self._state.pnn}
        if own.is_live and abs(ahead) == 1 and own.is_unbroken:
            return True
        return ahead > 0 and not own.is_unbroken and (roster is None or bool(roster.members & others))

    # -- kept copies ----------------------------------------------------------------------------

    async def keep_copy(
        self, database: Database, pnn: int, content: Content, relation: Relation, records: bytes = b""
    ) -> None:
        """Save a losing copy to a separate file. Raises StoreError.

        records: the copy of node `pnn` as a rec_buffer, if that is not this node.
        """
        if not database.is_persistent or (database.db_id, content.digest) in self._kept:
            return
        kind = "diverged" if relation is Relation.DESCENDANT else relation.value
        data = Str0.pack(f"{database.name}.{pnn}.{kind}") + records
        outcome = await self._jobs.start(JobKind.KEEP, database.db_id, data, session=database.session).ended
        if not outcome.is_good:
            raise StoreError(f"cannot keep the copy of {database.name!r} that loses: {outcome.error}")
        self._kept.add((database.db_id, content.digest))
        announced = self._entry(database).announced
        if announced and announced.is_undecided:
            fate = "is in doubt"
        elif relation is Relation.CORRUPTED:
            fate = "is damaged, and is replaced"
        else:
            fate = "is replaced, and its changes may be missing"
        self._state.log(
            LogLevel.ERROR,
            f"the copy of {database.name!r} on node {pnn} ({kind}, {content.number} commits) {fate}; "
            f"it is kept as '{Str0.unpack(outcome.data)}'",
        )
        self.list_kept()

    def list_kept(self, dismiss: str | None = None) -> Promise[KeptCopiesListed]:
        """List the kept copies. dismiss: first dismiss those of this database; "" means all."""
        list_id, promise = self._listings.new()
        self._state.emit(ListKeptCopies(list_id, dismiss))
        return promise

    def on_listed(self, listed: KeptCopiesListed) -> None:
        """Report the kept copies until an administrator dismisses them."""
        names = [path.rpartition("/")[2] for path in listed.paths]
        more = f" and {len(names) - _NAMED_MAX} more" if len(names) > _NAMED_MAX else ""
        named = ", ".join(names[:_NAMED_MAX]) + more
        # A damaged copy that alone has the last commits wins. The sound ones are then kept, and say so.
        are_all_damaged = all(f".{Relation.CORRUPTED.value}." in name for name in names)
        code = codes.DAMAGED_COPIES_KEPT if are_all_damaged else codes.DATABASE_COPIES_KEPT
        self._state.set_warning("kept copies", code(files=named) if names else None)
        self._listings.resolve(listed.list_id, listed)

    # -- the history file -----------------------------------------------------------------------

    async def sync(self, database: Database) -> str:
        """Wait until no crash can hide a commit to this database. Returns why one still can, or ""."""
        if not database.is_persistent:
            return ""
        return await self._flush() or await self._wait_until_absence_is_recorded()

    async def _wait_until_absence_is_recorded(self) -> str:
        """Of two nodes, the absent one or the arbiter has to know that this one commits alone."""
        state = self._state
        deadline_s = state.now_s + state.tunables.control_timeout
        while (pnn := state.arbiter.unrecorded) is not None:
            status = data_statuses(state).get(pnn)
            if status is not None and (status.roster is None or pnn not in status.roster.members):
                break
            if state.now_s >= deadline_s:
                return f"neither node {pnn} nor the arbiter has recorded that this node serves alone"
            await self._runner.sleep(_POLL_S)
        return ""

    def on_written(self, kept: HistoryStored) -> None:
        """Handle the result of a write of the history file."""
        self._writes.resolve(kept.request_id, kept.error)

    async def _flush(self) -> str:
        writing = self._write() if self._is_dirty else self._writing
        if writing is None or writing.done:
            return ""
        waiting: Promise[str] = Promise()
        writing.when_done(lambda: waiting.resolve(writing.result()))
        timeout_error = "writing the history file takes longer than ControlTimeout"
        return await self._runner.with_timeout(waiting, self._state.tunables.control_timeout, timeout_error)

    def _write(self) -> Procedure[str]:
        self._is_dirty = False
        self._writing = self._runner.spawn("write the history", self._write_after(self._writing))
        return self._writing

    async def _write_after(self, before: Procedure[str] | None) -> str:
        state = self._state
        if before is not None:
            await before
        persistent = (each for each in state.databases.values() if each.is_persistent)
        histories = {each.name: self.history(each) for each in persistent if self.history(each).origin}
        keep_id, promise = self._writes.new()
        text = format_history_file(self._status.roster, self._missing | histories, state.data_generation)
        if self._renumbering is not None:
            text = renumbered_history(text, self._renumbering)
        state.emit(StoreHistory(keep_id, text))
        error = await promise
        problem = codes.HISTORY_UNWRITABLE(error=error) if error else None
        if problem:
            self._is_dirty, self._retry_s = True, state.now_s + RETRY_S
        state.set_warning("history file", problem)
        return problem.text if problem else ""

    # -- helpers --------------------------------------------------------------------------------

    def _entry(self, database: Database) -> _Entry:
        if database.name not in self._entries:
            # With an unknown digest, damage before the first reading would be taken for right.
            expected = ExpectedDigest(Content().digest if database.was_empty else None)
            self._entries[database.name] = _Entry(History(), expected=expected)
        return self._entries[database.name]

    def _begin_epoch(self, database: Database, history: History) -> None:
        state, entry = self._state, self._entry(database)
        entry.history, entry.is_live = history, True
        entry.is_complete = state.pnn in state.lmasters
        self._is_dirty |= database.is_persistent

    def _init_new_databases(self) -> None:
        """A database that is created while nodes serve gets the same first epoch on all of them."""
        state = self._state
        for database in state.databases.values():
            if not (
                database.is_volatile or database.generation == INVALID_GENERATION or self.is_live(database)
            ):
                width = len(state.membership.members)
                self._begin_epoch(database, with_new_epoch(Copy(), database.generation, Content(), width))

    def _on_recovered(self) -> None:
        """A recovery has ended on this node."""
        state = self._state
        self._served_generation, self._has_served = state.generation, True
        state.data_generation = state.generation if state.policy.lock_is_quorum else INVALID_GENERATION
        state.begun_generations = ()
        self._is_dirty |= bool(self._missing) or state.policy.lock_is_quorum
        self._missing = {}
        self._kept.clear()
        members = state.membership.members - state.sites.remote or {state.pnn}
        self._set_status(DataCondition.RUNNING, next_roster(data_statuses(state), members, state.generation))

    def _record_joining(self) -> None:
        """A node that joins may keep serving if this one dies before the next roster is on its disk."""
        state, roster = self._state, self._status.roster
        if roster is None or not state.membership.map_is_new:
            return
        if new := state.membership.members - roster.members - roster.joining - {state.pnn}:
            self._set_status(self._status.condition, replace(roster, joining=roster.joining | new))
            self._roster_write = self._write()

    def _adopt_newer_roster(self) -> None:
        """Store a roster that excludes this node.

        After a power cut, it shows which nodes have the last commits.
        """
        state, own = self._state, self._status
        if not state.is_recovering or state.own.is_remote or own.is_renumbered:
            return
        last = newest_roster(data_statuses(state))
        if last is None or state.pnn in last.members:
            return
        if own.roster is None or (own.roster.cluster == last.cluster and own.roster.serial < last.serial):
            self._set_status(own.condition, last)
            self._write()

    def _set_status(self, condition: DataCondition, roster: Roster | None) -> None:
        self._is_dirty |= self._has_served and roster != self._status.roster
        is_wiped = self._state.config.is_formed and not (roster or self._state.config.databases)
        if condition is DataCondition.RUNNING:
            self._renumbering = None
        self._status = DataStatus(condition, roster, is_wiped, is_renumbered=self._renumbering is not None)
        self._state.data_status = self._status.text


def format_history_file(
    roster: Roster | None, histories: dict[str, History], generation: int = INVALID_GENERATION
) -> str:
    """The history file: lines for the roster, the generation and each database. Unknown lines are skipped."""
    lines = [f"roster {roster.text}"] if roster else []
    if generation != INVALID_GENERATION:
        lines.append(f"generation {generation}")
    lines += [
        f"database {each.pack().hex()} {name}" for name, each in histories.items() if name.isprintable()
    ]
    return "".join(f"{line}\n" for line in lines)


def renumbered_history(text: str, renumbering: Renumbering) -> str:
    """A history file for a node that has had another number: without the lines that depend on numbers."""
    kept = [line for line in text.split("\n") if line.startswith(("#", "database "))]
    kept.append(f"{_RENUMBERED} {renumbering.old_number} {renumbering.old_version}")
    return "".join(f"{line}\n" for line in kept)


def parse_renumbering(text: str) -> Renumbering | None:
    """What a history file says of an earlier number, None if it has no such line."""
    for line in text.split("\n"):
        match line.split():
            case [word, number, version] if word == _RENUMBERED and (number + version).isdecimal():
                return Renumbering(int(number), int(version))
    return None


def _parse_history_file(text: str) -> tuple[Roster | None, int, dict[str, History]]:
    roster, generation, histories = None, INVALID_GENERATION, {}
    for line in text.split("\n"):
        kind, _, rest = line.partition(" ")
        if kind == "roster":
            roster = parse_roster(rest)
        elif kind == "generation" and rest.isdecimal():
            generation = int(rest)
        elif kind == "database":
            packed, _, name = rest.partition(" ")
            with suppress(ValueError, ProtocolError):
                histories[name] = History.unpack(bytes.fromhex(packed))
    return roster, generation, histories
