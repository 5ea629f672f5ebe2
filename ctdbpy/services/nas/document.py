# SPDX-License-Identifier: GPL-3.0-or-later
"""The document that says what the NAS shall be, and the life of a change in it. This module does no I/O.

    PROPOSED -- all active nodes have applied it --> SETTLED
    PROPOSED -- a node refuses it --> FINAL, with its last good value -- all have applied that --> SETTLED

A server that a change turns on fails with the last share, export or target that it was to serve.

A removal begins as FINAL: no node can refuse it. While a change has steps to do in the file system, the
servers keep the values from before it. A share that gets other file ids is closed while it is PROPOSED, and
then becomes FINAL, in which the nodes open it again.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from pathlib import PurePosixPath
from typing import Any, Final, Self

from ctdbpy.errors import CheckError, InvalidArgument
from ctdbpy.services.accounts import model
from ctdbpy.services.accounts.model import Account, Group, User
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.entries import (
    Continuous,
    Export,
    Fields,
    SambaSetup,
    Service,
    Share,
    Switch,
    Target,
    V,
    Value,
)
from ctdbpy.services.nas.steps import Step, undo_of
from ctdbpy.services.nfs.export_table import IDS
from ctdbpy.services.storage import snapshot_schedule

#: The document has to fit into the result of a node action.
BYTES_MAX: Final = 3_000_000
SALVAGE: Final = "'ctdbctl apply --force' replaces it"
#: So many failures are kept for the commands that wait for them.
_FAILURES_MAX: Final = 50
_REMOVED_LUNS_MAX: Final = 1000


class Phase(StrEnum):
    """How far the newest revision of an entry has come."""

    PROPOSED = "proposed"
    FINAL = "final"
    SETTLED = "settled"


@dataclass(slots=True)
class Entry:
    """One share, export, target or service.

    wanted: None for a removal. good: the value to return to, while it is PROPOSED.
    applied_by: the nodes that have applied this revision, until it is SETTLED.
    steps: what is still to do in the file system. undo: the steps for the return to `good`.
    """

    revision: int
    wanted: Fields | None
    phase: Phase = Phase.SETTLED
    good: Fields | None = None
    applied_by: list[int] = field(default_factory=list)
    steps: list[Step] = field(default_factory=list)
    undo: list[Step] = field(default_factory=list)

    @property
    def is_settled(self) -> bool:
        return self.phase == Phase.SETTLED


@dataclass(frozen=True, slots=True)
class Failure:
    """A node has refused this revision of some entries."""

    revision: int
    keys: list[str]
    node: int
    error: str


class EntryError(InvalidArgument):
    """The value of an entry cannot be used."""

    def __init__(self, key: str, text: object) -> None:
        super().__init__(str(text))
        self.key = key


@dataclass(slots=True)
class Document:
    """revision: counts the changes. Each entry has the number of the last one that has touched it.

    removed_luns: by identifier, the files that were LUNs, the oldest first.
    """

    revision: int = 0
    entries: dict[str, Entry] = field(default_factory=dict)
    failures: list[Failure] = field(default_factory=list)
    next_export_id: int = IDS.start
    removed_luns: dict[str, str] = field(default_factory=dict)

    @classmethod
    def from_data(cls, data: Mapping[str, Any]) -> Self:
        """Raises CheckError: a damaged document must not be taken for an empty one."""
        try:
            document = cls(
                int(data["revision"]),
                {
                    key: Entry(
                        int(each["revision"]),
                        each["wanted"],
                        Phase(each.get("phase", Phase.SETTLED)),
                        each.get("good"),
                        each.get("applied_by", []),
                        each.get("steps", []),
                        each.get("undo", []),
                    )
                    for key, each in data["entries"].items()
                },
                [Failure(e["revision"], e["keys"], e["node"], e["error"]) for e in data["failures"]],
                int(data["next_export_id"]),
                dict(data.get("removed_luns", {})),
            )
            for key in document.entries:
                document.value(key)
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise CheckError(f"cannot read the cluster's desired state: {error!r}; {SALVAGE}") from None
        return document

    def to_data(self) -> dict[str, Any]:
        """The document for JSON."""
        return {
            "revision": self.revision,
            "entries": {
                key: {"revision": each.revision, "wanted": each.wanted}
                | ({} if each.is_settled else {"phase": each.phase, "good": each.good})
                | {name: items for name in ("applied_by", "steps", "undo") if (items := getattr(each, name))}
                for key, each in self.entries.items()
            },
            "failures": [asdict(each) for each in self.failures],
            "next_export_id": self.next_export_id,
            "removed_luns": self.removed_luns,
        }

    # -- reading ---------------------------------------------------------------------------------

    def prepared(self) -> Self:
        """What the servers are to have: the document without the changes whose steps are not done yet.

        Users and groups do not wait, because the steps may need them.
        """
        proposed = {key: each for key, each in self.entries.items() if each.phase == Phase.PROPOSED}
        waiting, found = {each.revision for each in proposed.values() if each.steps}, dict(self.entries)
        for key, each in proposed.items():
            if each.revision in waiting and entries.script_of(key) != entries.NODE:
                found[key] = Entry(each.revision, each.good)
                if each.good is None:
                    del found[key]
        return replace(self, entries=found)

    def value(self, key: str) -> Value | None:
        """What is wanted for a key."""
        return entries.decode(key, self.entries[key].wanted) if key in self.entries else None

    def find(self, like: V) -> V | None:
        """What is wanted for the key of this value."""
        found = self.value(entries.key_of(like))
        return found if isinstance(found, type(like)) else None

    def values(self, kind: type[V]) -> list[V]:
        """All wanted values of a kind, sorted by key."""
        found = (self.value(key) for key in sorted(self.keys(kind)))
        return [each for each in found if isinstance(each, kind)]

    def with_directories(self) -> list[Share | Export]:
        return [*self.values(Share), *self.values(Export)]

    def keys(self, kind: type[V]) -> list[str]:
        """The keys of a kind, also those that are being removed."""
        return [key for key in self.entries if key.startswith(f"{kind.KIND}/")]

    def is_on(self, like: Switch) -> bool:
        """Whether this is wanted to be on."""
        found = self.value(entries.key_of(like))
        return isinstance(found, Switch) and found.is_on

    def is_changing_file_ids(self, share: Share) -> bool:
        """Whether some node may still have clients of this share with its earlier file ids."""
        entry = self.entries.get(key := entries.key_of(share))
        return entry is not None and share.has_other_file_ids(entries.decode(key, entry.good))

    def revision_of(self, key: str) -> int | None:
        """None if there is no such entry."""
        return self.entries[key].revision if key in self.entries else None

    def has_failed(self, key: str, revision: int) -> bool:
        """Whether a node has refused this revision of an entry."""
        return any(each.revision == revision and key in each.keys for each in self.failures)

    def failures_of(self, revision: int) -> list[Failure]:
        """What the nodes have refused of a change."""
        return [each for each in self.failures if each.revision == revision]

    def unsettled(self, revision: int) -> list[Entry]:
        """The entries of a change that have not settled yet, or that have not yet returned from it."""
        failed = {key for each in self.failures_of(revision) for key in each.keys}
        return [
            each
            for key, each in self.entries.items()
            if not each.is_settled and (each.revision == revision or key in failed)
        ]

    # -- changing ---------------------------------------------------------------------------------

    def propose(
        self,
        changes: Mapping[str, Value | None],
        used_ids: Collection[int] = (),
        steps: Mapping[str, list[Step]] | None = None,
    ) -> int:
        """Make a change, and return its revision. Raises InvalidArgument, and is then no longer usable.

        used_ids: those of exports that were made by hand.
        """
        counts = self._count()
        taken = {*used_ids, *(each.id for each in self.values(Export) if entries.key_of(each) not in changes)}
        asked = {each.id for each in changes.values() if isinstance(each, Export)}
        removed = {key: self.value(key) for key, value in changes.items() if value is None}
        self.revision += 1
        for key, value in changes.items():
            if isinstance(old := self.value(key), Target):
                self._remember_luns(old, kept=entries.paths_of(value))
            if value is None:
                self.entries[key] = Entry(self.revision, None, Phase.FINAL)
                continue
            try:
                value.check(old)  # type: ignore[arg-type]
                if isinstance(value, Export):
                    value = self._with_id(value, taken, asked, is_new=old is None)
            except InvalidArgument as error:
                raise EntryError(key, error) from None
            good = self.entries[key].wanted if key in self.entries else None
            due = (steps or {}).get(key, [])
            self.entries[key] = Entry(
                self.revision, entries.encode(value), Phase.PROPOSED, good, steps=due, undo=undo_of(due)
            )
        for kind, count in self._count().items():
            if count > max(entries.LIMITS.get(kind, count), counts[kind]):
                raise InvalidArgument(
                    f"cannot have {count} entries '{kind}': the most is {entries.LIMITS[kind]}"
                )
        for key, text in (*self._conflicts(), *self._account_conflicts(removed)):
            if key in changes:
                raise EntryError(key, text)
        if any(changes.values()) and len(json.dumps(self.to_data())) > BYTES_MAX:
            raise InvalidArgument(
                f"cannot store more than {BYTES_MAX // 1_000_000} MB: change less at a time"
            )
        return self.revision

    def adopt(self, changes: Mapping[str, Value | None]) -> None:
        """Take over what the servers have already."""
        self.revision += bool(changes)
        for key, value in changes.items():
            self.entries[key] = Entry(self.revision, entries.encode(value) if value else None, Phase.FINAL)

    def amend(self, values: Mapping[str, Value]) -> None:
        """Complete settled entries by what the servers have already. Nothing is written to these."""
        self.revision += bool(values)
        for key, value in values.items():
            self.entries[key] = Entry(self.revision, entries.encode(value))

    def report_steps(self, pnn: int, tried: Mapping[str, int], errors: Mapping[str, str]) -> None:
        """A node has tried the steps of these revisions of entries."""
        self.revision += 1
        for key in self._current(tried):
            entry = self.entries[key]
            was_due, entry.steps = bool(entry.steps), []
            if key in errors and was_due and entry.phase == Phase.PROPOSED:
                self._fail(self._dependents(key), pnn, errors[key])
            elif key in errors and was_due:
                # The command that waits for the return has to say that it is incomplete.
                self.failures += [
                    Failure(
                        each.revision, [key], each.node, f"{each.error}; while taking it back: {errors[key]}"
                    )
                    for each in self.failures
                    if key in each.keys
                ][-1:]

    def report(self, pnn: int, tried: Mapping[str, int], refused: Mapping[str, str]) -> None:
        """A node has tried these revisions of entries. refused: why its servers do not accept some."""
        current = [key for key in self._current(tried) if not self.entries[key].steps]
        for key in current:
            if pnn not in self.entries[key].applied_by:
                self.entries[key].applied_by.append(pnn)
        # Services come first: the entries that fail with one get its reason.
        for key in sorted(set(current).intersection(refused), key=lambda each: not self._is_basis(each)):
            if self.entries[key].phase == Phase.PROPOSED:
                self._fail(self._dependents(key), pnn, refused[key])

    def settle(self, active: Collection[int]) -> None:
        """End the changes that all of these nodes have applied."""
        # Services come last: each can still fail until the entries of its change have settled.
        unsettled = [key for key, each in self.entries.items() if not each.is_settled]
        for key in sorted(unsettled, key=self._is_basis):
            each = self.entries[key]
            if set(active) <= set(each.applied_by) and not self._may_be_left_idle(key):
                if isinstance(share := self.value(key), Share) and self.is_changing_file_ids(share):
                    self.revision += 1
                    self.entries[key] = Entry(each.revision, each.wanted, Phase.FINAL)
                    continue
                self.entries[key] = Entry(each.revision, each.wanted)
                if each.wanted is None:
                    del self.entries[key]

    def _current(self, tried: Mapping[str, int]) -> list[str]:
        return [
            key
            for key, revision in tried.items()
            if self.revision_of(key) == revision and not self.entries[key].is_settled
        ]

    def _remember_luns(self, target: Target, kept: Collection[str]) -> None:
        removed = {target.identifier_of(each): each.file for each in target.luns if each.file not in kept}
        older = [each for each in self.removed_luns.items() if each[0] not in removed]
        self.removed_luns = dict([*older, *removed.items()][-_REMOVED_LUNS_MAX:])

    def _fail(self, keys: list[str], pnn: int, error: str) -> None:
        for revision in sorted({self.entries[key].revision for key in keys}):
            failed = [key for key in keys if self.entries[key].revision == revision]
            same = next((each for each in self.failures_of(revision) if each.error == error), None)
            if same is None:
                self.failures.append(Failure(revision, failed, pnn, error))
            else:
                same.keys.extend(failed)
        recent = sorted({each.revision for each in self.failures})[-_FAILURES_MAX:]
        self.failures = [each for each in self.failures if each.revision in recent]
        self.revision += 1
        for key in keys:
            entry = self.entries[key]
            self.entries[key] = Entry(self.revision, entry.good, Phase.FINAL, steps=entry.undo)

    def _is_basis(self, key: str) -> bool:
        return isinstance(self.value(key), Service | SambaSetup)

    def _dependents(self, key: str) -> list[str]:
        """What fails with this entry: with a service, all that is proposed for its server."""
        if not self._is_basis(key):
            return [key, *self._started_only_for(key)]
        proposed = [each for each, entry in self.entries.items() if entry.phase == Phase.PROPOSED]
        return [each for each in proposed if _server_of(each) == _server_of(key)]

    def _started_only_for(self, key: str) -> list[str]:
        """The services that this entry's change turns on, and that have nothing else to serve."""
        entry, server = self.entries[key], _server_of(key)
        if entry.good is not None or self._served_by(server) != [key]:
            return []
        same_change = [other for other, each in self.entries.items() if each.revision == entry.revision]
        return [each for each in same_change if _server_of(each) == server and self._is_turning_on(each)]

    def _may_be_left_idle(self, key: str) -> bool:
        """Whether this is a new service, and a node may still refuse all that it is to serve."""
        if not self._is_turning_on(key):
            return False
        served = [self.entries[each] for each in self._served_by(_server_of(key))]
        states = {(each.revision, each.phase) for each in served}
        return states == {(self.entries[key].revision, Phase.PROPOSED)}

    def _is_turning_on(self, key: str) -> bool:
        entry = self.entries[key]
        if entry.phase != Phase.PROPOSED:
            return False
        new, old = self.value(key), entries.decode(key, entry.good)
        was_on = isinstance(old, Switch) and old.is_on
        return isinstance(new, Service | SambaSetup) and new.is_on and not was_on

    def _served_by(self, server: str) -> list[str]:
        """The keys of the shares, exports or targets that are wanted of a server."""
        keys = [key for kind in (Share, Export, Target) if kind.script == server for key in self.keys(kind)]
        return [key for key in keys if self.entries[key].wanted is not None]

    def _count(self) -> Counter[str]:
        return Counter(key.partition("/")[0] for key, each in self.entries.items() if each.wanted is not None)

    def _with_id(self, export: Export, taken: set[int], asked: set[int], *, is_new: bool) -> Export:
        free = (
            each for each in range(self.next_export_id, IDS.stop) if each not in taken and each not in asked
        )
        if not (number := export.id or next(free, 0)):
            raise InvalidArgument(f"cannot export {export.path!r}: all export ids have been used")
        if is_new and number in taken:
            raise InvalidArgument(f"cannot give {export} the id {number}: another export has it")
        taken.add(number)
        self.next_export_id = max(self.next_export_id, number + 1, IDS.start + 1)
        return replace(export, id=number)

    def _account_conflicts(self, removed: Mapping[str, Value | None]) -> Iterator[tuple[str, str]]:
        for account, text in model.conflicts(self.values(User), self.values(Group)):
            yield entries.key_of(account), text
        # A later account with the same name would inherit the access.
        names = {each.list_entry.lower(): key for key, each in removed.items() if isinstance(each, Account)}
        for share in self.values(Share) if names else ():
            for key in filter(None, (names.get(each.lower()) for each in share.valid_users)):
                yield key, f"cannot remove {removed[key]}: {share} names it"

    def _conflicts(self) -> Iterator[tuple[str, str]]:
        """Entries that exclude each other: both keys, each with the reason."""
        exports = {each.path: each for each in self.values(Export)}
        # The module fruit turns `posix locking` off for Time Machine.
        continuous = {
            each.path: each
            for each in self.values(Share)
            if not each.client and (each.time_machine or self.is_on(Continuous(each.name)))
        }
        for path in (*exports, *continuous):
            for above in (path, *map(str, PurePosixPath(path).parents)):
                if path in exports and above in exports and not _may_nest(exports[path], exports[above]):
                    # The clients of the outer one would reach the inner one's files.
                    for one, other in ((path, above), (above, path)):
                        text = f"cannot export {one!r}: it overlaps the export {other!r}"
                        yield entries.key_of(exports[one]), text
                for exported, shared in ((path, above), (above, path)):
                    if exported in exports and shared in continuous:
                        export, share = exports[exported], continuous[shared]
                        what = "for Time Machine" if share.time_machine else "continuously available"
                        text = (
                            f"cannot have {export} beside {share}, which is {what}: "
                            "NFS and SMB clients could lock the same range"
                        )
                        for value in (export, share, Continuous(share.name)):
                            yield entries.key_of(value), text
        # Samba compares names in upper case, where some letters that differ in lower case are the same.
        names: dict[tuple[str, ...], Share] = {}
        for share in self.values(Share):
            if (same := names.setdefault(tuple(map(str.upper, share.identity)), share)) is not share:
                for value in (share, same):
                    yield entries.key_of(value), f"cannot have {share} beside {same}: they have one name"
            # Release 0.3 knows only the share's schedule, and would delete the other snapshots.
            twin = exports.get(share.path)
            if twin and share.snapshots and not snapshot_schedule.includes(share.snapshots, twin.snapshots):
                text = f"cannot keep more snapshots for {twin} than for {share}: they have the same ones"
                yield from ((entries.key_of(each), text) for each in (share, twin))
        users: dict[str, Target] = {}
        for target in self.values(Target):
            for lun in target.luns:
                if (other_target := users.setdefault(lun.file, target)) is not target:
                    for each in (target, other_target):
                        yield entries.key_of(each), f"cannot use {lun.file!r} for {other_target} and {target}"


def _may_nest(inner: Export, outer: Export) -> bool:
    """Many an /etc/exports has its exports below one with `fsid=0`, and keeps its meaning."""
    return inner is outer or all(e.adopted and "pseudo" not in (e.options or ()) for e in (inner, outer))


def _server_of(key: str) -> str:
    script = entries.script_of(key)
    return {entries.WINBIND: entries.SAMBA, entries.LOCK_FORWARDING: entries.NFS}.get(script, script)
