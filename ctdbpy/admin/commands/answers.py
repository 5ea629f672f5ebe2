# SPDX-License-Identifier: GPL-3.0-or-later
"""The form of all answers: frozen dataclasses whose fields are also those of the JSON and of the API.

A node is `node` (its number) and `name`. A time is `at`, or a field that ends with `_at`: ISO 8601 in UTC. A
length of time ends with its unit. None: not known, or there is none.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from datetime import UTC, datetime
from typing import Any, ClassVar, TypeVar

from ctdbpy.wire.constants import UNKNOWN_PNN

A = TypeVar("A", bound="Answer")


@dataclass(frozen=True, slots=True)
class Answer:
    """Base of all answers."""

    #: Field -> the name that it had in older releases. The JSON of `ctdbctl` has both.
    OLD: ClassVar[Mapping[str, str]] = {}


@dataclass(frozen=True, slots=True)
class Done(Answer):
    """Something has been done. `done` says what, in a sentence; the others, what it was done to."""

    done: str
    node: int | None = None
    name: str | None = None
    address: str | None = None


def record_of(value: Any) -> Any:
    """An answer as JSON data, with the field names of older releases. Unknown names of nodes are left out."""
    match value:
        case Answer():
            record: dict[str, Any] = {}
            for field in fields(value):
                each = getattr(value, field.name)
                if each is None and _is_name(field.name):
                    continue
                record[field.name] = record_of(each)
                if field.name in value.OLD:
                    record[value.OLD[field.name]] = record[field.name]
            return record
        case tuple() | list():
            return [record_of(each) for each in value]
        case Mapping():
            return {key: record_of(each) for key, each in value.items()}
        case _:
            return value


def with_names(answer: A, names: Mapping[int, str]) -> A:
    """Fill in the names of nodes, here and in all answers inside this one."""
    if not names:
        return answer
    own = [field.name for field in fields(answer)]
    changed: dict[str, Any] = {}
    for field in own:
        value = getattr(answer, field)
        if _is_name(field):
            number = field.removesuffix("_name") if field != "name" else "node"
            if number in own and isinstance(pnn := getattr(answer, number), int):
                changed[field] = names.get(pnn)
        elif isinstance(value, Answer):
            changed[field] = with_names(value, names)
        elif isinstance(value, tuple) and value and isinstance(value[0], Answer):
            changed[field] = tuple(with_names(each, names) for each in value)
    return replace(answer, **changed) if changed else answer


def names_in(answer: object) -> dict[int, str]:
    """By number, the names of nodes that an answer has."""
    found: dict[int, str] = {}
    match answer:
        case Answer():
            node, name = getattr(answer, "node", None), getattr(answer, "name", None)
            if isinstance(node, int) and name:
                found[node] = name
            for field in fields(answer):
                found |= names_in(getattr(answer, field.name))
        case tuple():
            for each in answer:
                found |= names_in(each)
        case _:
            pass
    return found


def _is_name(field: str) -> bool:
    return field == "name" or field.endswith("_name")


def moment(wall_us: int) -> str:
    """A time in ISO 8601 and UTC; "@SECONDS" if no calendar has it."""
    try:
        return datetime.fromtimestamp(wall_us / 1_000_000, UTC).isoformat(timespec="milliseconds")
    except (ValueError, OverflowError, OSError):
        return f"@{wall_us // 1_000_000}"


def known(pnn: int) -> int | None:
    """The number of a node; None for the number that stands for no node."""
    return None if pnn == UNKNOWN_PNN else pnn
