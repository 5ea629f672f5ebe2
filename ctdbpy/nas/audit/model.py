# SPDX-License-Identifier: GPL-3.0-or-later
"""The records of the audit trail, and their words. This module does no I/O.

Records are stored as JSON. Add fields, and never rename one.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

ADDED: Final = "added"
CHANGED: Final = "changed"
REMOVED: Final = "removed"
ADOPTED: Final = "adopted"
ROLLED_BACK: Final = "rolled back"
RESTORED: Final = "restored"

#: Stands for a value that is a secret, or that may contain one.
HIDDEN: Final = "(hidden)"
#: The front end of what no command has asked for.
NODE: Final = "node"

RECORD_BYTES_MAX: Final = 4096
_TEXT_BYTES_MAX: Final = 400


@dataclass(frozen=True, slots=True)
class Difference:
    """A field with its values before and after a change. None: the field did not exist, or no longer does."""

    field: str
    old: str | None
    new: str | None

    def __str__(self) -> str:
        if self.new is None:
            return f"{self.field} was '{self.old}'"
        if self.old is None:
            return f"{self.field} '{self.new}'"
        return f"{self.field} '{self.old}' -> '{self.new}'"


@dataclass(frozen=True, slots=True)
class Change:
    """What has happened to one entry.

    key: such as "share/docs" or "configuration/cluster.yaml". action: such as ADDED. reason: for what the
    author has not asked for.
    omitted: the number of further differences, which did not fit into the record.
    """

    key: str
    action: str
    differences: tuple[Difference, ...] = ()
    reason: str = ""
    omitted: int = 0


@dataclass(frozen=True, slots=True)
class Record:
    """A change with its time, the node that has committed it, and its author.

    number: rises from record to record, also after an older copy of the database was restored.
    """

    number: int
    wall_us: int
    node: int
    user: str
    front_end: str
    change: Change

    @property
    def text(self) -> str:
        """One sentence, with all names and values in single quotes."""
        change = self.change
        kind, _slash, name = change.key.partition("/")
        text = f"{kind} '{name}' {change.action} by {self._author}"
        details = [str(each) for each in change.differences]
        if change.omitted:
            details.append(f"and {change.omitted} more")
        if details:
            text += ": " + ", ".join(details)
        if change.reason:
            text += f"; {change.reason}"
        return text

    @property
    def _author(self) -> str:
        if self.front_end == NODE:
            return "the node itself"
        if not self.user:
            return "an unknown user"
        return f"'{self.user}' with {self.front_end}"


def maintenance_key(pnn: int) -> str:
    """The key of the changes that begin and end a node's maintenance."""
    return f"maintenance/node {pnn}"


def bounded(record: Record) -> Record:
    """Cut long texts, and omit the last differences, so that a record has at most RECORD_BYTES_MAX."""
    whole = record.change
    total = len(whole.differences) + whole.omitted
    change = Change(_cut(whole.key), whole.action, (), _cut(whole.reason), total)
    record = replace(record, user=_cut(record.user), front_end=_cut(record.front_end), change=change)
    free_bytes = RECORD_BYTES_MAX - len(encode(record))
    kept = []
    for each in whole.differences:
        short = Difference(_cut(each.field), each.old and _cut(each.old), each.new and _cut(each.new))
        free_bytes -= len(json.dumps(asdict(short))) + len(", ")
        if free_bytes < 0:
            break
        kept.append(short)
    change = replace(change, differences=tuple(kept), omitted=total - len(kept))
    return replace(record, change=change)


def encode(record: Record) -> bytes:
    """A record as it is stored."""
    return json.dumps(asdict(record)).encode()


def decode(data: bytes) -> Record | None:
    """A stored record, or None if it is missing or damaged."""
    try:
        outer = json.loads(data)
        return Record(
            number=int(outer["number"]),
            wall_us=int(outer["wall_us"]),
            node=int(outer["node"]),
            user=outer["user"],
            front_end=outer["front_end"],
            change=change_from(outer["change"]),
        )
    except (ValueError, KeyError, TypeError):
        return None


def change_from(fields: Any) -> Change:
    """A change from its JSON. Raises KeyError and TypeError."""
    differences = tuple(Difference(each["field"], each["old"], each["new"]) for each in fields["differences"])
    return Change(str(fields["key"]), fields["action"], differences, fields["reason"], fields["omitted"])


def _cut(text: str) -> str:
    kept = text[:_TEXT_BYTES_MAX]
    # JSON needs up to 12 bytes for a character.
    while len(json.dumps(kept)) > _TEXT_BYTES_MAX:
        kept = kept[:-10]
    return text if kept == text else kept + "…"
