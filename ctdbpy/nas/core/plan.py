# SPDX-License-Identifier: GPL-3.0-or-later
"""A plan, while the kinds fill it in."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import asdict, dataclass, field

from ctdbpy.nas.core.facts import Facts
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.steps import Operation, Step
from ctdbpy.nas.core.value import ServedDirectory, V, Value, select
from ctdbpy.servers.facts.locations import DirectLocation


@dataclass(slots=True)
class Plan:
    """A change with all that it needs.

    Attributes:
        document: As it is before the change.
        scripts: The services that have to run for the change.
        steps: By key, what to do in the file system.
        notes, directory_notes, warnings: For the administrator.
        used_ids: Those of exports that were made by hand.
        handles: The kind of handles that continuous shares get.
        algorithms: The mount points of the new shares, each with its algorithm for file ids.
        prepared: The directories that have a step.
    """

    document: DesiredState
    facts: Facts
    changes: dict[str, Value | None]
    scripts: Collection[str] = ()
    steps: dict[str, list[Step]] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    directory_notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    used_ids: list[int] = field(default_factory=list)
    handles: str = ""
    algorithms: set[tuple[str, str]] = field(default_factory=set)
    prepared: set[str] = field(default_factory=set)

    def wanted(self, kind: type[V]) -> dict[str, V]:
        """The change's values of a class, by key."""
        return select(kind, self.changes)

    def put(self, value: Value) -> None:
        """Add a value to the change, or replace the one with its key."""
        self.changes[value.key] = value

    def will_have(self, value: Value) -> bool:
        """Whether the document has this value after the change."""
        return self.changes.get(value.key, self.document.value(value.key)) == value

    def has_new_path(self, value: ServedDirectory) -> bool:
        """Whether the entry has not served this directory before."""
        return (value.key, value.directory) in self.facts.views

    def note(self, text: str) -> None:
        """Add a note, once."""
        if text not in self.notes:
            self.notes.append(text)

    def warn(self, text: str) -> None:
        """Add a warning, once."""
        if text not in self.warnings:
            self.warnings.append(text)

    def add_directory_step(self, value: ServedDirectory, operation: Operation, *ids: int) -> None:
        """Plan a change of an entry's directory. A rollback restores the permissions that it has now."""
        step = self.add_step(value, operation, value.path, value.directory, *ids)
        directory = self.facts.directories[value.directory]
        if isinstance(directory.location, DirectLocation):
            step["location"] = asdict(directory.location)
        if directory.permissions:
            step["before"] = directory.permissions
        self.prepared.add(value.directory)

    def add_step(self, value: Value, operation: Operation, path: str, directory: str, *ids: int) -> Step:
        """Plan a step at a path in or at an observed directory. ids: uid and gid, or -1."""
        mount = self.facts.directories[directory].mount
        step = Step(operation=operation, path=path, node=self.facts.pnn, mount=mount)
        if ids:
            step["ids"] = list(ids)
        self.steps.setdefault(value.key, []).append(step)
        return step
