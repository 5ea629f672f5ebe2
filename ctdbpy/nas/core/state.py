# SPDX-License-Identifier: GPL-3.0-or-later
"""The entries that say what the NAS shall be, and the life of a change in them.

    PROPOSED -- all active nodes have applied it --> SETTLED
    PROPOSED -- a node refuses it --> FINAL, with its last good value -- all have applied that --> SETTLED

A server that a change turns on fails with the last share, export or target that it was to serve.

A removal begins as FINAL: no node can refuse it. While a change has steps to do in the file system, the
servers keep the values from before it. A share that gets other file ids is closed while it is PROPOSED, and
then becomes FINAL, in which the nodes open it again.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import ClassVar, Final, Self

from ctdbpy.nas.core.needs import Needs
from ctdbpy.nas.core.steps import Step
from ctdbpy.nas.core.value import (
    LOCK_FORWARDING,
    NFS,
    NODE,
    SAMBA,
    WINBIND,
    Changes,
    Fields,
    ServedDirectory,
    Switch,
    V,
    Value,
)
from ctdbpy.servers.nfs.export_table import IDS

#: The failures of so many changes are kept for the commands that wait for them.
_FAILURES_MAX: Final = 50
#: The scripts that only assist a server, each with the script of that server.
_ASSISTED: Final = {WINBIND: SAMBA, LOCK_FORWARDING: NFS}


class Phase(StrEnum):
    """How far the newest revision of an entry has come."""

    PROPOSED = "proposed"
    FINAL = "final"
    SETTLED = "settled"


@dataclass(slots=True)
class Entry:
    """One share, export, target, account or service.

    Attributes:
        revision: That of the last change that has touched it.
        wanted: None for a removal.
        good: The value to return to, while it is PROPOSED.
        applied_by: The nodes that have applied this revision, until it is SETTLED.
        steps: What is still to do in the file system.
        undo: The steps for the return to `good`.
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

    @property
    def is_proposed(self) -> bool:
        return self.phase == Phase.PROPOSED


@dataclass(frozen=True, slots=True)
class Failure:
    """A node has refused this revision of some entries."""

    revision: int
    keys: list[str]
    node: int
    error: str


@dataclass(slots=True)
class DesiredState(ABC):
    """The document as the kinds see it. `nas.document.Document` adds the table of all kinds.

    Attributes:
        revision: Counts the changes.
        next_export_id: No lower id is assigned any more, because clients may have it in file handles.
        removed_luns: By identifier, the files that were LUNs, the oldest first.
        restored_export_id: No lower id is assigned either, because exports may have had it before a restore.
            0 in a cluster that was never restored.
    """

    #: The classes of values, by their KIND.
    CLASSES: ClassVar[Mapping[str, type[Value]]]

    revision: int = 0
    entries: dict[str, Entry] = field(default_factory=dict)
    failures: list[Failure] = field(default_factory=list)
    next_export_id: int = IDS.start
    removed_luns: dict[str, str] = field(default_factory=dict)
    restored_export_id: int = 0

    @property
    def is_restored(self) -> bool:
        """Whether it comes from a backup, and so knows nothing of the entries that were added after that."""
        return bool(self.restored_export_id)

    @property
    def free_export_ids(self) -> range:
        """The ids that no export has had yet."""
        return range(max(self.next_export_id, self.restored_export_id), IDS.stop)

    @abstractmethod
    def encode(self, value: Value) -> Fields:
        """A value as it is stored."""

    @abstractmethod
    def decode(self, key: str, stored: Fields | None) -> Value | None:
        """The value of an entry. None if it has none, or if its kind is one of a later release."""

    # -- values ----------------------------------------------------------------------------------

    def prepared(self) -> Self:
        """What the servers are to have: the document without the changes whose steps are not done yet.

        Users and groups do not wait, because the steps may need them.
        """
        proposed = self.proposed()
        waiting = {entry.revision for entry in proposed.values() if entry.steps}
        found = dict(self.entries)
        for key, entry in proposed.items():
            if entry.revision not in waiting or self.script_of(key) == NODE:
                continue
            if entry.good is None:
                del found[key]
            else:
                found[key] = Entry(entry.revision, entry.good)
        return replace(self, entries=found)

    def value(self, key: str) -> Value | None:
        """What is wanted for a key."""
        if key not in self.entries:
            return None
        return self.decode(key, self.entries[key].wanted)

    def at(self, kind: type[V], key: str) -> V | None:
        """What is wanted for a key, if that is of this class."""
        found = self.value(key)
        return found if isinstance(found, kind) else None

    def get(self, kind: type[V], name: str) -> V | None:
        """The wanted value of this class that has this name."""
        return self.at(kind, kind.key_for(name))

    def find(self, new: V) -> V | None:
        """The wanted value that another one would replace."""
        return self.at(type(new), new.key)

    def keys(self, kind: type[Value]) -> list[str]:
        """The keys of a class and its subclasses, also those that are being removed."""
        prefixes = self.prefixes_of(kind)
        return [key for key in self.entries if key.startswith(prefixes)]

    def values(self, kind: type[V]) -> list[V]:
        """All wanted values of a class and its subclasses, sorted by key."""
        found = map(self.value, sorted(self.keys(kind)))
        return [each for each in found if isinstance(each, kind)]

    def with_directories(self) -> list[ServedDirectory]:
        """The shares, and then the exports."""
        return sorted(self.values(ServedDirectory), key=lambda each: each.script)

    def is_on(self, switch: Switch) -> bool:
        """Whether this is wanted to be on."""
        found = self.find(switch)
        return found is not None and found.is_on

    def needs(self) -> Needs:
        """The needs of all entries together."""
        return Needs.union([each.needs() for each in self.values(Value)])

    def prefixes_of(self, kind: type[Value]) -> tuple[str, ...]:
        """How the keys of a class and its subclasses begin."""
        return tuple(f"{name}/" for name, each in self.CLASSES.items() if issubclass(each, kind))

    def script_of(self, key: str) -> str:
        """The event script that serves an entry; "" for a kind of a later release."""
        kind, _, identity = key.partition("/")
        if kind not in self.CLASSES:
            return ""
        return self.CLASSES[kind].script_for(identity)

    # -- progress --------------------------------------------------------------------------------

    def revision_of(self, key: str) -> int | None:
        """The revision of an entry; None if there is no such entry."""
        return self.entries[key].revision if key in self.entries else None

    def proposed(self) -> dict[str, Entry]:
        """The entries that a node can still refuse, by key."""
        return {key: entry for key, entry in self.entries.items() if entry.is_proposed}

    def under_way(self, kind: type[Value] | None = None) -> dict[str, Entry]:
        """The entries that have not settled, by key: all, or those of one class."""
        keys = self.entries if kind is None else self.keys(kind)
        return {key: self.entries[key] for key in keys if not self.entries[key].is_settled}

    def is_closing(self, value: Value) -> bool:
        """Whether some node may still serve an earlier value that excludes this one."""
        entry = self.entries.get(value.key)
        return entry is not None and value.must_close_first(self.decode(value.key, entry.good))

    def has_failed(self, key: str, revision: int) -> bool:
        """Whether a node has refused this revision of an entry."""
        return key in self._failed_keys(revision)

    def failures_of(self, revision: int) -> list[Failure]:
        """What the nodes have refused of a change."""
        return [each for each in self.failures if each.revision == revision]

    def unsettled(self, revision: int) -> list[Entry]:
        """The entries of a change that have not settled yet, or that have not yet returned from it."""
        failed = self._failed_keys(revision)
        return [
            entry for key, entry in self.under_way().items() if entry.revision == revision or key in failed
        ]

    def waits_for(self, revision: int, active: Collection[int]) -> list[int]:
        """The active nodes that have yet to apply a change, or to return from it."""
        nodes: set[int] = set()
        for entry in self.unsettled(revision):
            nodes |= set(active).difference(entry.applied_by)
        return sorted(nodes)

    def nodes_with_work(self, active: Collection[int]) -> list[int]:
        """The nodes to wake after a commit. While it waits for its steps, the others could do nothing."""
        preparing = set()
        for entry in self.proposed().values():
            if entry.revision == self.revision:
                preparing |= {step["node"] for step in entry.steps}
        # A removal does not wait for the steps of its change.
        if preparing and preparing <= set(active) and not self.prepared().under_way():
            return sorted(preparing)
        return sorted(active)

    # -- changing --------------------------------------------------------------------------------

    def adopt(self, changes: Changes) -> None:
        """Take over what the servers have already. No node can refuse that."""
        if changes:
            self.revision += 1
        for key, value in changes.items():
            wanted = None if value is None else self.encode(value)
            self.entries[key] = Entry(self.revision, wanted, Phase.FINAL)

    def amend(self, values: Mapping[str, Value]) -> None:
        """Complete settled entries by what the servers have already. Nothing is written to these."""
        if values:
            self.revision += 1
        for key, value in values.items():
            self.entries[key] = Entry(self.revision, self.encode(value))

    def replace_addresses(self, new: Mapping[str, str]) -> bool:
        """Give the entries other public addresses. Returns whether any had one of these."""
        changed = {}
        for value in self.values(Value):
            if not new.keys().isdisjoint(value.needs().addresses):
                changed[value.key] = value.with_addresses(new)
        self.amend(changed)
        return bool(changed)

    def report_steps(self, pnn: int, tried: Mapping[str, int], errors: Mapping[str, str]) -> None:
        """Record that a node has tried the steps of these revisions of entries."""
        self.revision += 1
        for key in self._current(tried):
            entry = self.entries[key]
            # Without steps, another node has done them meanwhile.
            has_failed = key in errors and bool(entry.steps)
            entry.steps = []
            if has_failed and entry.is_proposed:
                self._fail(self._dependents(key), pnn, errors[key])
            elif has_failed:
                self._note_incomplete_return(key, errors[key])

    def report(self, pnn: int, tried: Mapping[str, int], refused: Mapping[str, str]) -> None:
        """Record that a node has tried these revisions of entries.

        refused: by key, why its servers do not accept some. Those that are proposed are rolled back.
        """
        failed = []
        for key in self._current(tried):
            entry = self.entries[key]
            if entry.steps:
                continue
            if pnn not in entry.applied_by:
                entry.applied_by.append(pnn)
            if key in refused:
                failed.append(key)
        # Services come first: the entries that fail with one get its reason.
        for key in sorted(failed, key=self._is_basis, reverse=True):
            if self.entries[key].is_proposed:
                self._fail(self._dependents(key), pnn, refused[key])

    def settle(self, active: Collection[int]) -> None:
        """End the changes that all of these nodes have applied."""
        # Services come last: each can still fail until the entries of its change have settled.
        for key in sorted(self.under_way(), key=self._is_basis):
            entry = self.entries[key]
            if not set(active) <= set(entry.applied_by) or self._may_be_left_idle(key):
                continue
            value = self.value(key)
            if entry.wanted is None:
                del self.entries[key]
            elif value is not None and self.is_closing(value):
                self.revision += 1
                self.entries[key] = Entry(entry.revision, entry.wanted, Phase.FINAL)
            else:
                self.entries[key] = Entry(entry.revision, entry.wanted)

    def _current(self, tried: Mapping[str, int]) -> list[str]:
        """The keys of a report that is not outdated for them."""
        return [key for key, entry in self.under_way().items() if tried.get(key) == entry.revision]

    def _failed_keys(self, revision: int) -> set[str]:
        keys = set()
        for failure in self.failures_of(revision):
            keys.update(failure.keys)
        return keys

    def _fail(self, keys: list[str], pnn: int, error: str) -> None:
        """Record a failure, and return these entries to their last good values."""
        for key in keys:
            self._failure_for(self.entries[key].revision, pnn, error).keys.append(key)
        recent = sorted({each.revision for each in self.failures})[-_FAILURES_MAX:]
        self.failures = [each for each in self.failures if each.revision in recent]
        self.revision += 1
        for key in keys:
            entry = self.entries[key]
            self.entries[key] = Entry(self.revision, entry.good, Phase.FINAL, steps=entry.undo)

    def _failure_for(self, revision: int, pnn: int, error: str) -> Failure:
        """The record of a failure. Thousands of entries may fail for one reason, which is stored once."""
        for failure in self.failures_of(revision):
            if failure.error == error:
                return failure
        self.failures.append(Failure(revision, [], pnn, error))
        return self.failures[-1]

    def _note_incomplete_return(self, key: str, error: str) -> None:
        """Tell the command that waits for a rollback that a directory has kept its new permissions."""
        for failure in reversed(self.failures):
            if key in failure.keys:
                text = f"{failure.error}; while taking it back: {error}"
                self.failures.append(Failure(failure.revision, [key], failure.node, text))
                return

    def _is_basis(self, key: str) -> bool:
        """Whether a server needs this entry to serve anything."""
        value = self.value(key)
        return value is not None and value.IS_BASIS

    def _dependents(self, key: str) -> list[str]:
        """What fails with this entry: with a service, all that is proposed for its server."""
        if self._is_basis(key):
            return self._proposed_for(self._server_of(key))
        return [key, *self._started_only_for(key)]

    def _proposed_for(self, server: str) -> list[str]:
        return [key for key in self.proposed() if self._server_of(key) == server]

    def _started_only_for(self, key: str) -> list[str]:
        """The services that this entry's change turns on, and that have nothing else to serve."""
        entry = self.entries[key]
        server = self._server_of(key)
        if entry.good is not None or self._served_by(server) != [key]:
            return []
        started = filter(self._is_turning_on, self._proposed_for(server))
        return [each for each in started if self.revision_of(each) == entry.revision]

    def _may_be_left_idle(self, key: str) -> bool:
        """Whether this is a new service, and a node may still refuse all that it is to serve."""
        if not self._is_turning_on(key):
            return False
        served = map(self.entries.__getitem__, self._served_by(self._server_of(key)))
        states = {(entry.revision, entry.phase) for entry in served}
        return states == {(self.entries[key].revision, Phase.PROPOSED)}

    def _is_turning_on(self, key: str) -> bool:
        """Whether a change that can still fail starts this service, or sets Samba up."""
        entry = self.entries[key]
        new = self.at(Switch, key)
        if not entry.is_proposed or new is None:
            return False
        was_on = entry.good is not None and new.from_fields(entry.good).is_on
        return new.IS_BASIS and new.is_on and not was_on

    def _served_by(self, server: str) -> list[str]:
        """The keys of the shares, exports or targets that are wanted of a server."""
        keys = []
        for kind in self.CLASSES.values():
            if kind.IS_SERVED and kind.script == server:
                keys += self.keys(kind)
        return [key for key in keys if self.entries[key].wanted is not None]

    def _server_of(self, key: str) -> str:
        """The script of the server with which an entry stands or falls."""
        script = self.script_of(key)
        return _ASSISTED.get(script, script)
