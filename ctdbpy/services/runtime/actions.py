# SPDX-License-Identifier: GPL-3.0-or-later
"""Node actions: functions that a node's daemon runs as root for an administrator's command.

They let the API, which has no privileges, use Samba's tools, and they reach all nodes without ssh. Arguments
and results travel as JSON between releases: add fields, and never rename an action.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar

from ctdbpy.services.runtime.event import ScriptEvent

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
