# SPDX-License-Identifier: GPL-3.0-or-later
"""The document that says what the NAS shall be: its JSON, and how a change enters it.

`core.state` has the further life of a change. This module does no I/O.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import asdict
from typing import Any, Final, Self

from ctdbpy.errors import CheckError, InvalidArgument
from ctdbpy.nas import entries
from ctdbpy.nas.core.refusal import EntryError
from ctdbpy.nas.core.state import DesiredState, Entry, Failure, Phase
from ctdbpy.nas.core.steps import Step, undo_of
from ctdbpy.nas.core.value import Changes, Fields, Value
from ctdbpy.nas.kinds.export.model import Export, to_rows
from ctdbpy.servers.facts.nfs_servers import ManagedExport

#: The document has to fit into the result of a node action.
BYTES_MAX: Final = 3_000_000
SALVAGE: Final = "'ctdbctl apply --force' replaces it"


class Document(DesiredState):
    """The desired state, with all kinds that this release knows. Entries of other kinds stay as they are."""

    __slots__ = ()

    CLASSES = entries.CLASSES

    def encode(self, value: Value) -> Fields:
        return entries.encode(value)

    def decode(self, key: str, stored: Fields | None) -> Value | None:
        return entries.decode(key, stored)

    @classmethod
    def from_data(cls, data: Mapping[str, Any]) -> Self:
        """The reverse of `to_data`. Raises CheckError: a damaged document must not pass for an empty one."""
        try:
            document = cls(
                revision=int(data["revision"]),
                next_export_id=int(data["next_export_id"]),
                removed_luns=dict(data.get("removed_luns", {})),
                restored_export_id=int(data.get("restored_export_id", 0)),
            )
            for each in data["failures"]:
                document.failures.append(Failure(each["revision"], each["keys"], each["node"], each["error"]))
            for key, each in data["entries"].items():
                document.entries[key] = _entry_from_data(each)
                document.value(key)
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise CheckError(f"cannot read the cluster's desired state: {error!r}; {SALVAGE}") from None
        return document

    def to_data(self) -> dict[str, Any]:
        """The document for JSON."""
        return {
            "revision": self.revision,
            "entries": {key: _entry_to_data(entry) for key, entry in self.entries.items()},
            "failures": [asdict(failure) for failure in self.failures],
            "next_export_id": self.next_export_id,
            "removed_luns": self.removed_luns,
            "restored_export_id": self.restored_export_id,
        }

    def only(self, kind: type[Value]) -> Document:
        """A document with only the entries of one class."""
        return Document(entries={key: self.entries[key] for key in self.keys(kind)})

    def export_rows(self) -> list[ManagedExport]:
        """Its exports as 60.nfs gets them."""
        return to_rows(self.values(Export))

    def blocking_revision(self, changes: Changes, basis: Collection[str]) -> int | None:
        """An earlier change that has to settle before this one, which would take it for a good value.

        A removal never waits. basis: the keys of the services that the change relies on.
        """
        for key, entry in self.under_way().items():
            if key in basis or changes.get(key) is not None:
                return entry.revision
        return None

    def has_revisions(self, expected: Mapping[str, int | None]) -> bool:
        """Whether the entries that a change is based on are still as its command has read them."""
        return all(self.revision_of(key) == revision for key, revision in expected.items())

    def propose(
        self, changes: Changes, used_ids: Collection[int] = (), steps: Mapping[str, list[Step]] | None = None
    ) -> int:
        """Make a change, and return its revision. Raises InvalidArgument, and is then no longer usable.

        used_ids: those of exports that were made by hand. steps: by key, from the change's plan.
        """
        counts = self._count()
        removed = {}
        for key, value in changes.items():
            if value is None:
                removed[key] = self.value(key)
            else:
                self._check(value)
        for kind in entries.KINDS:
            changes = {**changes, **kind.admit(self, changes, used_ids)}

        self.revision += 1
        for key, value in changes.items():
            self.entries[key] = self._new_entry(value, (steps or {}).get(key, []))

        self._require_within_limits(counts)
        for kind in entries.KINDS:
            for key, text in kind.conflicts(self, removed):
                # A conflict between other entries must not block this change.
                if key in changes:
                    raise EntryError(key, text)
        if any(changes.values()) and len(json.dumps(self.to_data())) > BYTES_MAX:
            raise InvalidArgument(
                f"cannot store more than {BYTES_MAX // 1_000_000} MB: change less at a time"
            )
        return self.revision

    def _check(self, value: Value) -> None:
        try:
            value.check(self.find(value))
        except InvalidArgument as error:
            raise EntryError(value.key, error) from None

    def _new_entry(self, value: Value | None, steps: list[Step]) -> Entry:
        """The entry for a changed value. What is wanted now becomes the value to return to."""
        if value is None:
            return Entry(self.revision, None, Phase.FINAL)
        entry = Entry(self.revision, self.encode(value), Phase.PROPOSED, steps=steps, undo=undo_of(steps))
        if value.key in self.entries:
            entry.good = self.entries[value.key].wanted
        return entry

    def _count(self) -> Counter[str]:
        """The number of wanted entries of each kind."""
        return Counter(key.partition("/")[0] for key, each in self.entries.items() if each.wanted is not None)

    def _require_within_limits(self, before: Counter[str]) -> None:
        """Refuse growth above a limit. A document that is above one already can still be changed."""
        counts = self._count()
        for name, kind in self.CLASSES.items():
            if kind.LIMIT and counts[name] > max(kind.LIMIT, before[name]):
                raise InvalidArgument(
                    f"cannot have {counts[name]} entries '{name}': the most is {kind.LIMIT}"
                )


def _entry_from_data(data: Mapping[str, Any]) -> Entry:
    return Entry(
        int(data["revision"]),
        data["wanted"],
        Phase(data.get("phase", Phase.SETTLED)),
        data.get("good"),
        data.get("applied_by", []),
        data.get("steps", []),
        data.get("undo", []),
    )


def _entry_to_data(entry: Entry) -> dict[str, Any]:
    """An entry for JSON. A settled one has only two fields, which keeps a large document small."""
    data: dict[str, Any] = {"revision": entry.revision, "wanted": entry.wanted}
    if not entry.is_settled:
        data |= {"phase": entry.phase, "good": entry.good}
    for name, items in (("applied_by", entry.applied_by), ("steps", entry.steps), ("undo", entry.undo)):
        if items:
            data[name] = items
    return data
