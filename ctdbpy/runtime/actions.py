# SPDX-License-Identifier: GPL-3.0-or-later
"""Node actions: functions that a node's daemon runs as root for an administrator's command.

They let the API, which has no privileges, use Samba's tools, and they reach all nodes without ssh. Arguments
and results travel as JSON between releases: add fields, and never rename an action.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Concatenate, Final, Generic, ParamSpec, TypeVar

from ctdbpy.errors import CheckError
from ctdbpy.programs import run_program
from ctdbpy.runtime.event import ScriptEvent

_PRINT_OPTIONS: Final = """
if [ -r "$CTDB_BASE/functions" ]; then . "$CTDB_BASE/functions"; load_script_options legacy "$1"; fi >&2
exec env -0
"""

P = ParamSpec("P")
R = TypeVar("R")

#: The actions of all modules that have been imported, by name.
REGISTRY: dict[str, Action[Any, Any]] = {}


@dataclass(frozen=True, slots=True)
class Action(Generic[P, R]):
    """A function that raises CtdbpyError, or returns a value that JSON can carry.

    name: `SUBJECT.VERB`. `services.run_action` finds the module by the subject.
    script: the event script whose options the function gets, in its first argument.
    needs_trust: the action is refused over a link without TLS, which proves only the sender's address.
    """

    name: str
    script: str
    needs_trust: bool
    function: Callable[Concatenate[ScriptEvent, P], R]


def action(
    name: str, *, script: str, needs_trust: bool = True
) -> Callable[[Callable[Concatenate[ScriptEvent, P], R]], Action[P, R]]:
    """Decorator that registers a function as a node action."""

    def register(function: Callable[Concatenate[ScriptEvent, P], R]) -> Action[P, R]:
        registered = REGISTRY[name] = Action(name, script, needs_trust, function)
        return registered

    return register


@contextmanager
def script_options(script: str, name: str) -> Iterator[ScriptEvent]:
    """For the block, add a script's options to this process's environment. Their files are shell scripts.

    Yields an event of this name with these options. Raises CheckError.
    """
    result = run_program(["/bin/sh", "-c", _PRINT_OPTIONS, "sh", script], timeout_s=None)
    if result.status:
        raise CheckError(f"cannot load the options of {script}: {result.errors}")
    before = dict(os.environb)
    for entry in result.stdout.split(b"\0")[:-1]:
        variable, _, value = entry.partition(b"=")
        os.environb[variable] = value
    try:
        yield ScriptEvent.from_environment(name, (), dict(os.environ))
    finally:
        os.environb.clear()
        os.environb.update(before)
