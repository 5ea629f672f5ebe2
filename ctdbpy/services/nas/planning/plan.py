# SPDX-License-Identifier: GPL-3.0-or-later
"""A plan, while the modules for each kind of entry fill it in."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field

from ctdbpy.errors import CtdbpyError
from ctdbpy.services.facts.locations import DirectLocation
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.commit import Refusal, to_refusal
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import Export, Share, V, Value
from ctdbpy.services.nas.planning.facts import Facts
from ctdbpy.services.nas.steps import Operation, Step


class Refused(Exception):
    """The change cannot be made."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal["text"])
        self.refusal = refusal


@contextmanager
def blaming(key: str) -> Iterator[None]:
    """An error of the block refuses the change because of this entry."""
    try:
        yield
    except CtdbpyError as error:
        raise Refused({**to_refusal(error), "key": key}) from None


@dataclass(slots=True)
class Plan:
    """changes: with all that they need. steps: by key. notes, warnings: for the administrator.

    used_ids: those of exports that were made by hand. handles: the kind that continuous shares get.
    """

    document: Document
    facts: Facts
    changes: dict[str, Value | None]
    steps: dict[str, list[Step]] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    directory_notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    used_ids: list[int] = field(default_factory=list)
    handles: str = ""
    #: The mount points of the new shares, each with its algorithm for file ids.
    algorithms: set[tuple[str, str]] = field(default_factory=set)
    #: The paths that have a step.
    prepared: set[str] = field(default_factory=set)

    def wanted(self, kind: type[V]) -> dict[str, V]:
        """The change's values of a kind, by key."""
        return {key: each for key, each in self.changes.items() if isinstance(each, kind)}

    def will_have(self, value: Value) -> bool:
        """Whether the document has this value after the change."""
        key = entries.key_of(value)
        return self.changes.get(key, self.document.value(key)) == value

    def has_new_path(self, value: Share | Export) -> bool:
        return (entries.key_of(value), entries.directory_key(value)) in self.facts.views

    def note(self, text: str) -> None:
        if text not in self.notes:
            self.notes.append(text)

    def warn(self, text: str) -> None:
        if text not in self.warnings:
            self.warnings.append(text)

    def add_step(self, value: Value, operation: Operation, path: str, *ids: int) -> None:
        is_file = operation in (Operation.CREATE_LUN, Operation.GROW_LUN)
        key = value.directory if isinstance(value, Share) else path
        directory = self.facts.directories[entries.directory_of(path) if is_file else key]
        step = Step(operation=operation, path=path, node=self.facts.pnn, mount=directory.mount)
        if isinstance(directory.location, DirectLocation):
            step["location"] = asdict(directory.location)
        if ids:
            step["ids"] = list(ids)
        if directory.permissions and not is_file:
            step["before"] = directory.permissions
        self.steps.setdefault(entries.key_of(value), []).append(step)
        self.prepared.add(key)
