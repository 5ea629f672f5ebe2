# SPDX-License-Identifier: GPL-3.0-or-later
"""One run of a node's reconciler: the document, what the node has applied before, and what goes wrong.

A kind compares the document with the node's record of what it has applied:

    due      wanted, and not applied in this revision: apply it, and then `record` or refuse it
    gone     applied or begun, and no longer wanted: remove it, and then `record` that
    applied  nothing to do, except to look for drift

A rollback is no case of its own. It is a new revision with the old value, or a removal. Only a kind that must
undo no more than the refused change has done asks `to_revert`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property

from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CheckError, ClientError, InvalidArgument, ServiceError
from ctdbpy.nas.core.ports import Applied, Host
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import ServedDirectory, V, Value


@dataclass
class Run:
    """What the kinds work with in `render` and `apply`.

    Attributes:
        document: As it was when the run began.
        is_starting: This run is a part of the event `startup`.
        has_started: That event has succeeded, so the servers run.
        is_fallback: The cluster's document is unreadable, and this one has what the node has applied last.
        refused: By key, why this node's servers do not accept an entry.
    """

    host: Host
    document: DesiredState
    is_starting: bool = False
    has_started: bool = False
    is_fallback: bool = False
    refused: dict[str, str] = field(default_factory=dict)
    conditions: list[Condition] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._applied = self.host.disk.read_applied()
        self._saved = dict(self._applied)

    # -- what is to do ---------------------------------------------------------------------------

    def due(self, kind: type[V]) -> list[V]:
        """The wanted values of a class that this node has not applied in their present revision."""
        return [each for each in self.document.values(kind) if not self.is_applied(each)]

    def gone(self, kind: type[V]) -> list[V]:
        """The values of a class that this node has applied or begun with, and that are no longer wanted."""
        prefixes = self.document.prefixes_of(kind)
        found = []
        for key, known in self._applied.items():
            if key.startswith(prefixes) and self.document.value(key) is None:
                value = self.document.decode(key, known["wanted"])
                assert isinstance(value, kind)
                found.append(value)
        return found

    def is_applied(self, value: Value) -> bool:
        """Whether this node has applied the present revision of a wanted value."""
        known = self._applied.get(value.key)
        if known is None or known.get("is_pending"):
            return False
        entry = self.document.entries[value.key]
        # A restored database may have another value under the same revision.
        return (known["revision"], known["wanted"]) == (entry.revision, entry.wanted)

    def last_applied(self, value: V) -> V | None:
        """What this node has last applied for the key of this value."""
        known = self._applied.get(value.key)
        if known is None or known.get("is_pending"):
            return None
        found = self.document.decode(value.key, known["wanted"])
        assert isinstance(found, type(value))
        return found

    def to_revert(self, value: Value) -> str:
        """What this node has changed for a revision of this entry that has failed since, or ""."""
        if not self._has_failed(value.key):
            return ""
        return self._applied[value.key].get("changed", "")

    def is_serving(self, script: str) -> bool:
        """Whether the server of a script should be running, so that it can be asked."""
        return self.has_started and self.host.scripts.is_enabled(script)

    def was_set_up_earlier(self, value: Value) -> bool:
        """Whether an older release has set this up here. What the administrator has changed since stays."""
        is_taken_over = self.document.revision_of(value.key) == 0
        return is_taken_over and self.host.scripts.was_set_up(value.script)

    def changed_quota(self, value: ServedDirectory) -> int | None:
        """The quota to give an entry's directory: the least of all entries that serve it.

        None if the entry does not change it, so that one that was set by hand stays.
        """
        old = self.last_applied(value)
        if old is None or not old.quota:
            has_changed = bool(value.quota)
        else:
            is_removed = self.document.find(value) is None
            has_changed = is_removed or (value.quota, value.directory) != (old.quota, old.directory)
        if not has_changed:
            return None
        # A directory that nothing serves any more stays as it is.
        return self._quotas.get(value.directory)

    # -- what is done ----------------------------------------------------------------------------

    def begin(self, values: Iterable[Value], changed: str = "") -> None:
        """Store that the host is about to get these values.

        If the node dies before `record`, it then still knows what a removal or a rollback has to undo.
        """
        for value in values:
            self._applied[value.key] = {**self._as_applied(value, changed), "is_pending": True}
        self.save()

    def record(self, value: Value, changed: str = "") -> None:
        """Note that the node has what the document says of this value's entry. `save` makes that durable."""
        wanted = self.document.value(value.key)
        if self._has_failed(value.key):
            self.host.log.warning(f"rolled back the change of {value}")
        elif wanted is None:
            self.host.log.notice(f"removed {value}")
        elif wanted != self.last_applied(value):
            self.host.log.notice(f"applied {value} (revision {self.document.revision_of(value.key)})")
        if wanted is None:
            self._applied.pop(value.key, None)
        else:
            self._applied[value.key] = self._as_applied(value, changed)

    def save(self) -> None:
        """Store what is applied on the node's own disk. Raises CheckError."""
        if self._applied != self._saved:
            self.host.disk.write_applied(self._applied)
            self._saved = dict(self._applied)

    def apply(self, value: V, change: Callable[[Run, V], str]) -> None:
        """Try one change, which returns what it had to change. Record or refuse its value."""
        with self.refusing(value):
            self.record(value, change(self, value))
            self.save()

    @contextmanager
    def refusing(self, value: Value) -> Iterator[None]:
        """An error of a server refuses this value. Errors of the node's own tools say nothing about it."""
        try:
            yield
        except CheckError:
            raise
        except (ServiceError, InvalidArgument, OSError) as error:
            self.refused[value.key] = str(error)
        except ClientError as error:
            if type(error) is not ClientError:  # It was the daemon that did not answer.
                raise
            self.refused[value.key] = str(error)

    def accepted(self, values: Iterable[V]) -> list[V]:
        """Those values that this run has not refused."""
        return [each for each in values if each.key not in self.refused]

    def _has_failed(self, key: str) -> bool:
        """Whether some node has refused the revision that this one has applied or begun with."""
        return key in self._applied and self.document.has_failed(key, self._applied[key]["revision"])

    def _as_applied(self, value: Value, changed: str) -> Applied:
        """What to store for an entry in its present revision."""
        entry = self.document.entries[value.key]
        assert entry.wanted is not None
        applied = Applied(revision=entry.revision, wanted=entry.wanted)
        known = self._applied.get(value.key)
        if not changed and known and known["revision"] == entry.revision:
            # A second attempt finds nothing to change if the first one has died after its change.
            changed = known.get("changed", "")
        if changed:
            applied["changed"] = changed
        return applied

    @cached_property
    def _quotas(self) -> dict[str, int]:
        """By each directory that is served, the least quota that an entry asks for, or 0."""
        quotas: dict[str, int] = {}
        for value in self.document.with_directories():
            limits = filter(None, (value.quota, quotas.get(value.directory)))
            quotas[value.directory] = min(limits, default=0)
        return quotas
