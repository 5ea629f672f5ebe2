# SPDX-License-Identifier: GPL-3.0-or-later
"""The `@command` decorator, which turns a typed function into a command of `ctdbctl` and the API."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from functools import wraps
from types import NoneType, UnionType
from typing import Any, Final, TypeVar, cast, get_args, get_origin, get_type_hints

from ctdbpy.admin.commands.answers import Answer

Command = Callable[..., Any]
#: The label of each argument in a form, in the form's order. A nested mapping is a section with that title.
Labels = Mapping[str, str | Mapping[str, str]]
_F = TypeVar("_F", bound=Callable[..., Answer])

#: The default of a parameter that has none.
REQUIRED: Final = inspect.Parameter.empty


class Role(IntEnum):
    """What a remote caller may do. Each role includes the lower ones."""

    VIEW = 1
    """Read states, events and counters."""
    OPERATE = 2
    """Take nodes out of service and back, and move addresses."""
    ADMINISTER = 3
    """Everything, including records, the configuration, and shutting down daemons."""


@dataclass(frozen=True, slots=True)
class Parameter:
    """An argument of a command, or a field of an answer. `type` is the annotation without `| None`."""

    name: str
    type: Any
    is_nullable: bool
    default: Any
    help: str


@dataclass(frozen=True, slots=True)
class Definition:
    """What a command's signature does not say. See `command`."""

    service: str
    method: str
    role: Role
    is_change: bool
    confirmation: str | None
    secrets: tuple[str, ...]
    impact: str
    names_holders: bool
    labels: Labels
    question: Callable[[Callable[..., Any], Mapping[str, Any]], str] | None = None
    audit: tuple[str, str] | None = None


#: The commands of the modules that have been imported so far. `table` imports all of them.
DEFINITIONS: Final[dict[Command, Definition]] = {}


def command(
    service: str,
    role: Role,
    *,
    confirm: str | None = None,
    question: Callable[[Callable[..., Any], Mapping[str, Any]], str] | None = None,
    audit: tuple[str, str] | None = None,
    impact: str = "",
    names_holders: bool = False,
    read_only: bool = False,
    secrets: tuple[str, ...] = (),
    method: str = "",
    labels: Labels | None = None,
) -> Callable[[_F], _F]:
    """Register a function that takes a `Cluster` and keyword arguments, and returns an `Answer`.

    Args:
        service: Its gRPC service.
        role: The role that a remote caller needs.
        confirm: The consequence that a user has to confirm, as a format string over the arguments.
        question: Returns a more exact text than `confirm`, which stands in if this raises ClientError. It
            gets a function that runs a command, and the arguments.
        audit: For a change that no store records: its entry in the audit trail, as a format string over the
            required arguments, and its action.
        impact: The action of `ok_to_stop` that it amounts to. Its question then warns if service would end.
        names_holders: Its question also names the SMB locks and writers on its node.
        read_only: It changes nothing although it needs more than VIEW. So it is not audited, has no request
            id, and may be retried on another node.
        secrets: Arguments to keep out of the audit log.
        method: Its gRPC method, by default the function's name in CamelCase.
        labels: For the web UI's form. Other arguments are labelled by their names, and come last.
    """

    def register(function: _F) -> _F:
        assert all(name in function.__annotations__ for name in secrets), f"no such arguments: {secrets}"
        name = method or function.__name__.title().replace("_", "")
        is_change = role is not Role.VIEW and not read_only
        if audit is not None:
            function = _audited(function, audit)
        DEFINITIONS[function] = Definition(
            service,
            name,
            role,
            is_change,
            confirm,
            secrets,
            impact,
            names_holders,
            labels or {},
            question,
            audit,
        )
        return function

    return register


def _audited(function: _F, audit: tuple[str, str]) -> _F:
    @wraps(function)
    def run(cluster: Any, **arguments: Any) -> Answer:
        answer = function(cluster, **arguments)
        # Imported here because it loads libtdb, which most commands do not need.
        from ctdbpy.admin.commands.auditing import record

        record(cluster, audit, given_arguments(run, arguments), getattr(answer, "done", ""))
        return answer

    return cast(_F, run)


def loggable(function: Command, arguments: Mapping[str, Any]) -> dict[str, Any]:
    """A command's arguments without secrets and record data. Samba's tools take a user as NAME%PASSWORD."""
    return {
        name: re.sub(r"(?s)%.*", "%...", value) if name == "user" and isinstance(value, str) else value
        for name, value in arguments.items()
        if name not in DEFINITIONS[function].secrets and not isinstance(value, bytes)
    }


def given_arguments(function: Command, arguments: Mapping[str, Any]) -> dict[str, Any]:
    """The `loggable` arguments that differ from their defaults."""
    defaults = {each.name: each.default for each in parameters_of(function)}
    return {name: value for name, value in loggable(function, arguments).items() if value != defaults[name]}


def description_of(documented: object) -> str:
    """The docstring of a command or answer, without its `Args:` or `Attributes:` section."""
    return _split_docstring(documented)[0]


def parameters_of(function: Command) -> tuple[Parameter, ...]:
    """The arguments of a command after the cluster, or the fields of an answer class."""
    hints, helps = get_type_hints(function), _split_docstring(function)[1]
    declared = list(inspect.signature(function).parameters.values())
    parameters = []
    for each in declared if inspect.isclass(function) else declared[1:]:
        hint = hints[each.name]
        is_nullable = get_origin(hint) is UnionType
        if is_nullable:
            (hint,) = set(get_args(hint)) - {NoneType}
        parameters.append(Parameter(each.name, hint, is_nullable, each.default, helps.get(each.name, "")))
    return tuple(parameters)


def _split_docstring(documented: object) -> tuple[str, dict[str, str]]:
    text, *section = re.split(r"\n\n(?:Args|Attributes):\n", inspect.getdoc(documented) or "")
    entries = re.findall(r"(?m)^ {4}(\w+): (.*(?:\n {8}.*)*)", "".join(section))
    return text, {name: " ".join(entry.split()) for name, entry in entries}
