# SPDX-License-Identifier: GPL-3.0-or-later
"""Answers of commands: frozen dataclasses with the same fields as the JSON output and the gRPC messages.

A node appears as `node` (its number) and `name`. Timestamps are named `at` or `*_at`, and are ISO 8601 in
UTC. Durations end with their unit. None means unknown or absent.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from datetime import UTC, datetime
from functools import cache
from types import NoneType
from typing import Any, ClassVar, Final, TypeVar

from ctdbpy.wire.constants import UNKNOWN_PNN

A = TypeVar("A", bound="Answer")
_SCALARS: Final = frozenset({str, int, float, bool, NoneType})


@dataclass(frozen=True, slots=True)
class Answer:
    """Base of all answers."""

    #: Field -> the name that it had in older releases. The JSON of `ctdbctl` has both.
    OLD: ClassVar[Mapping[str, str]] = {}


@dataclass(frozen=True, slots=True)
class AccessChange(Answer):
    """A right that a user would gain or lose.

    Attributes:
        share: A share, or the path of an export that is changed.
        user: A name; `@GROUP` for a member of only that group; `(others)` for all other users; or `(guests)`.
        protocol: `SMB` or `NFS`.
        client: The hosts of a rule; `*` for all that no rule names; empty for all that are admitted.
        right: `read` or `write`.
        before: `yes`, `no` or `unknown`.
        count: The number of files and folders.
        paths: The first 20 of them, relative to the share.
        creator: If set, the change is about the files that this user makes later in these folders, by SMB.
            If the user makes them through another share, `via SHARE` follows.
    """

    share: str
    user: str
    protocol: str
    client: str
    right: str
    before: str
    after: str
    count: int
    paths: tuple[str, ...]
    creator: str = ""


@dataclass(frozen=True, slots=True)
class Holder(Answer):
    """An SMB client's handle that loses something if its connection ends, unless the client reclaims it.

    Attributes:
        address: The address that the client has connected to.
        holds: Some of `lock` (a byte range), `writer`, `share mode` (it denies others to read or write) and
            `cached locks` (its lease lets the client grant locks that the server does not know).
    """

    path: str
    share: str
    user: str
    client: str
    node: int
    address: str | None
    holds: tuple[str, ...]
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Done(Answer):
    """The result of a change. `done` describes it in a sentence; the other fields identify its target.

    Attributes:
        warning: Set if the change ends a service, loses the majority, or puts clients at risk.
        changes: For a dry run: who would gain and who would lose.
        holders: For a move or a drain: the first 200 SMB locks and writers that it breaks.
    """

    done: str
    node: int | None = None
    name: str | None = None
    address: str | None = None
    warning: str | None = None
    changes: tuple[AccessChange, ...] = ()
    holders: tuple[Holder, ...] = ()


def to_json_data(value: Any) -> Any:
    """Convert an answer to JSON data. Adds legacy field names, and omits unknown node names.

    `Done` gets `changes` and `holders` only if it has some.
    """
    match value:
        case Answer():
            record: dict[str, Any] = {}
            kind: type = type(value)
            for field in _field_names(kind):
                each = getattr(value, field)
                if (each is None and _is_name_field(field)) or (each == () and isinstance(value, Done)):
                    continue
                record[field] = each if type(each) in _SCALARS else to_json_data(each)
                if field in value.OLD:
                    record[value.OLD[field]] = record[field]
            return record
        case tuple() | list():
            return [to_json_data(each) for each in value]
        case Mapping():
            return {key: to_json_data(each) for key, each in value.items()}
        case _:
            return value


def with_names(answer: A, names: Mapping[int, str]) -> A:
    """Return a copy of the answer with node names filled in, recursively."""
    if not names:
        return answer
    changed: dict[str, Any] = {}
    kind: type = type(answer)
    for field, pnn_field in _name_fields(kind):
        if isinstance(pnn := getattr(answer, pnn_field), int):
            changed[field] = names.get(pnn)
    for field in _field_names(kind):
        value = getattr(answer, field)
        if isinstance(value, Answer):
            changed[field] = with_names(value, names)
        elif isinstance(value, tuple) and value and isinstance(value[0], Answer):
            changed[field] = tuple(with_names(each, names) for each in value)
    return replace(answer, **changed) if changed else answer


def names_in(answer: object) -> dict[int, str]:
    """Collect the node names that occur in an answer, by node number."""
    names: dict[int, str] = {}
    match answer:
        case Answer():
            node, name = getattr(answer, "node", None), getattr(answer, "name", None)
            if isinstance(node, int) and name:
                names[node] = name
            for field in fields(answer):
                names |= names_in(getattr(answer, field.name))
        case tuple():
            for each in answer:
                names |= names_in(each)
        case _:
            pass
    return names


@cache
def _field_names(kind: type) -> tuple[str, ...]:
    """A list may have thousands of answers of one class."""
    return tuple(field.name for field in fields(kind))


@cache
def _name_fields(kind: type) -> list[tuple[str, str]]:
    """Each field for the name of a node, with the field that has its number."""
    pairs = [
        (field, "node" if field == "name" else field.removesuffix("_name"))
        for field in filter(_is_name_field, _field_names(kind))
    ]
    return [each for each in pairs if each[1] in _field_names(kind)]


def _is_name_field(field: str) -> bool:
    return field == "name" or field.endswith("_name")


def format_timestamp(wall_us: int) -> str:
    """Format a timestamp as ISO 8601 in UTC, or as "@SECONDS" if it is out of range."""
    try:
        return datetime.fromtimestamp(wall_us / 1_000_000, UTC).isoformat(timespec="milliseconds")
    except (ValueError, OverflowError, OSError):
        return f"@{wall_us // 1_000_000}"


def pnn_or_none(pnn: int | None) -> int | None:
    """Map UNKNOWN_PNN to None."""
    return None if pnn == UNKNOWN_PNN else pnn
