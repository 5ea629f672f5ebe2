# SPDX-License-Identifier: GPL-3.0-or-later
"""One run of a node's reconciler: the document, what the node has applied before, and what goes wrong."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NotRequired, TypedDict

from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CheckError, ClientError, InvalidArgument, ServiceError
from ctdbpy.services.nas import entries, store
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import Fields, V, Value
from ctdbpy.services.runtime import state
from ctdbpy.services.runtime.event import ScriptEvent


class Applied(TypedDict):
    """What this node has last applied of an entry. changed: what it had to change for that, if anything."""

    revision: int
    wanted: Fields
    changed: NotRequired[str]


@dataclass(slots=True)
class Run:
    """refused: by key, why this node's servers do not accept an entry.

    is_starting: this run is a part of the event `startup`. has_started: that event has succeeded, so the
    servers run. is_fallback: the cluster's document is unreadable, and this one is from `store.last_applied`.
    """

    event: ScriptEvent
    document: Document
    is_starting: bool = False
    has_started: bool = False
    is_fallback: bool = False
    applied: dict[str, Applied] = field(init=False)
    refused: dict[str, str] = field(default_factory=dict)
    conditions: list[Condition] = field(default_factory=list)
    _quotas: dict[str, int] | None = None

    def __post_init__(self) -> None:
        self.applied = state.read_dict(self._file)

    @property
    def quotas(self) -> dict[str, int]:
        """By `entries.directory_key`, the least quota that an entry asks for."""
        if self._quotas is None:
            values = sorted(self.document.with_directories(), key=lambda each: -each.quota)
            self._quotas = {entries.directory_key(each): each.quota for each in values if each.quota}
        return self._quotas

    def due(self, kind: type[V]) -> list[V]:
        """The wanted values of a kind that this node has not applied in their present revision."""
        return [each for each in self.document.values(kind) if not self._is_applied(entries.key_of(each))]

    def gone(self, kind: type[V]) -> list[V]:
        """The values of a kind that this node has applied, and that are no longer wanted."""
        found = (
            entries.decode(key, each["wanted"])
            for key, each in self.applied.items()
            if key.startswith(f"{kind.KIND}/") and self.document.value(key) is None
        )
        return [each for each in found if isinstance(each, kind)]

    def last_applied(self, like: V) -> V | None:
        """What this node has last applied for the key of this value."""
        known = self.applied.get(key := entries.key_of(like))
        found = entries.decode(key, known["wanted"]) if known else None
        return found if isinstance(found, type(like)) else None

    def to_revert(self, value: Value) -> str:
        """What this node has changed for a revision that has failed since, or ""."""
        known = self.applied.get(key := entries.key_of(value))
        return known.get("changed", "") if known and self.document.has_failed(key, known["revision"]) else ""

    def record(self, value: Value, changed: str = "") -> None:
        """The node now has what the document says of this value's entry. `save` makes that durable."""
        entry = self.document.entries.get(key := entries.key_of(value))
        if entry is None or entry.wanted is None:
            self.applied.pop(key, None)
            return
        self.applied[key] = Applied(revision=entry.revision, wanted=entry.wanted)
        if changed:
            self.applied[key]["changed"] = changed

    def save(self) -> None:
        """Store what is applied on the node's own disk. Raises CheckError."""
        if self.applied != state.read_dict(self._file):
            state.write(self._file, self.applied)

    def apply(self, value: V, change: Callable[[V], str]) -> None:
        """Try one change, which returns what it had to change."""
        with self.refusing(value):
            self.record(value, change(value))
            self.save()

    @contextmanager
    def refusing(self, value: Value) -> Iterator[None]:
        """An error of a server refuses this value. Errors of the node's own tools say nothing about it."""
        try:
            yield
        except CheckError:
            raise
        except (ServiceError, InvalidArgument, OSError) as error:
            self.refused[entries.key_of(value)] = str(error)
        except ClientError as error:
            if type(error) is not ClientError:  # It was the daemon that did not answer.
                raise
            self.refused[entries.key_of(value)] = str(error)

    def _is_applied(self, key: str) -> bool:
        known, entry = self.applied.get(key), self.document.entries[key]
        # A restored database may have another value under the same revision.
        return known is not None and (known["revision"], known["wanted"]) == (entry.revision, entry.wanted)

    @property
    def _file(self) -> Path:
        return state.persistent_path(self.event, store.APPLIED_FILE)
