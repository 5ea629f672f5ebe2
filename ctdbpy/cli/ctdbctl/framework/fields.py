# SPDX-License-Identifier: GPL-3.0-or-later
"""The rules for fields in JSON answers, the same for all commands.

A node has the fields `node` (its number) and `name`. A time is `at`, or a field that ends with `_at`, in ISO
8601 and UTC. Flags are booleans. Fields of older releases are kept as well.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final

from ctdbpy.cli.ctdbctl.framework import tables
from ctdbpy.errors import ClientError
from ctdbpy.wire.text import printable_lines, with_node_names

#: Fields with the number of the node that a record is about.
_NODE_FIELDS: Final = ("node", "pnn")
#: Fields with the number of another node.
_OTHER_NODE_FIELDS: Final = ("leader", "led_by", "told_by", "lmaster", "dmaster", "held_by")
#: Old fields with a time, in ISO 8601 or in seconds since 1970 -> the current fields.
_TIME_FIELDS: Final = {
    "time": "at",
    "since": "since_at",
    "now": "now_at",
    "started": "started_at",
    "last_recovery": "last_recovery_at",
    "wall_s": "at",
    "start": "started_at",
    "current": "now_at",
    "statistics_start_time": "started_at",
    "statistics_current_time": "now_at",
}
#: Old fields with 0 or 1 -> the current fields.
_BOOLEAN_FIELDS: Final = {"frozen": "is_frozen", "recovering": "is_recovering"}
#: Fields with stored data, or with the output of other programs. They never get node names.
_DATA_FIELDS: Final = frozenset({"key", "value", "output", "database", "name", "file", "path"})


def for_terminal(answer: Any, names: Mapping[int, str]) -> Any:
    """Escape the strings of an answer. Add node names: as fields, and after the numbers in messages."""
    match answer:
        case str():
            return printable_lines(with_node_names(answer, names))
        case list():
            return [for_terminal(each, names) for each in answer]
        case dict():
            fields = {
                key: for_terminal(value, {} if key in _DATA_FIELDS else names)
                for key, value in answer.items()
            }
            return _add_name_fields(fields, names) if names else fields
        case _:
            return answer


def for_json(answer: Any, names: Mapping[int, str]) -> Any:
    """An answer for JSON, with the fields that this module describes. Texts stay as they are."""
    match answer:
        case list() | tuple():
            return [for_json(each, names) for each in answer]
        case Mapping():
            fields = {key: for_json(value, names) for key, value in answer.items()}
            return _add_standard_fields(_add_name_fields(fields, names) if names else fields)
        case _:
            return answer


def _add_name_fields(record: dict[str, Any], names: Mapping[int, str]) -> dict[str, Any]:
    """Add the name of the record's node after its number, and the names of other nodes at the end."""
    result: dict[str, Any] = {}
    for key, value in record.items():
        result[key] = value
        if key in _NODE_FIELDS and "name" not in record and "name" not in result and _is_number(value):
            result["name"] = names.get(value)
    for key in _OTHER_NODE_FIELDS:
        if key in record and _is_number(record[key]) and f"{key}_name" not in record:
            result[f"{key}_name"] = names.get(record[key])
    return result


def _is_number(value: object) -> bool:
    return value is None or (isinstance(value, int) and not isinstance(value, bool))


def _add_standard_fields(record: dict[str, Any]) -> dict[str, Any]:
    if "pnn" in record:
        record.setdefault("node", record["pnn"])
    for old, new in _TIME_FIELDS.items():
        if old in record and new not in record:
            timestamp = _utc_timestamp(record[old])
            if timestamp is not None:
                record[new] = timestamp
    for old, new in _BOOLEAN_FIELDS.items():
        if old in record:
            record.setdefault(new, bool(record[old]))
    return record


def _utc_timestamp(value: object) -> str | None:
    """A time in UTC; None if the value is not a time."""
    try:
        match value:
            case str():
                result = datetime.fromisoformat(value)
            case float() if value > 0:
                result = datetime.fromtimestamp(value, UTC)
            case _:
                return None
    except (ValueError, OverflowError, OSError):
        return None
    return result.astimezone(UTC).isoformat(timespec="milliseconds")


def field_values(answer: Mapping[str, Any], field: str) -> list[str]:
    """The values of one field, from the answer itself or from each record in it. Raises ClientError."""
    name = field.lower().replace("-", "_")
    if name in answer:
        value = answer[name]
        return [tables.format_cell(each) for each in (value if isinstance(value, list) else [value])]
    rows = [row for value in answer.values() if isinstance(value, list) for row in value]
    records = [row for row in rows if isinstance(row, Mapping)]
    if any(name in record for record in records):
        return [tables.format_cell(record.get(name)) for record in records if name in record]
    known = dict.fromkeys(key for record in (answer, *records) for key in record)
    if not records and any(isinstance(value, list) for value in answer.values()):
        return []
    raise ClientError(f"there is no field '{field}' in this answer; it has {', '.join(known)}")
