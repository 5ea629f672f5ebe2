# SPDX-License-Identifier: GPL-3.0-or-later
"""The actions that the web UI offers, and the tasks that run them.

A task continues when its browser disconnects, and all browsers see its progress. The browser gives each
request an id, which makes retries idempotent.
"""

from __future__ import annotations

import inspect
import logging
import re
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from ctdbpy.admin.commands import addresses, cluster, nodes
from ctdbpy.admin.commands.answers import Answer, format_timestamp
from ctdbpy.admin.commands.definition import Command, Role
from ctdbpy.admin.commands.table import CONFIRMATIONS, ROLES
from ctdbpy.api.command_runner import CommandRunner
from ctdbpy.client.tasks import spawn
from ctdbpy.errors import CtdbpyError

audit = logging.getLogger("ctdbpy.api.audit")

#: Above this many tasks, the oldest finished ones are dropped.
TASKS_MAX: Final = 20
#: The limit of concurrent tasks.
RUNNING_MAX: Final = 20
_ID: Final = re.compile(r"[0-9a-f]{16,64}")


@dataclass(frozen=True, slots=True)
class Action:
    """A command that the web UI offers. `required` and `optional` map its arguments to their types."""

    command: Command
    title: str
    is_for_node: bool = True
    required: Mapping[str, type] = field(default_factory=lambda: {"node": int})
    optional: Mapping[str, type] = field(default_factory=dict)


ACTIONS: Final[Mapping[str, Action]] = {
    "drain": Action(nodes.drain, "Drain", optional={"force": bool}),
    "resume": Action(nodes.resume, "Resume"),
    "disable": Action(nodes.disable, "Disable"),
    "stop": Action(nodes.stop, "Stop"),
    "ban": Action(nodes.ban, "Ban", required={"node": int, "seconds": int}),
    "shutdown": Action(nodes.shutdown, "Shut down"),
    "confirm-off": Action(nodes.confirm_off, "Confirm that it is off"),
    "move": Action(addresses.move, "Move", is_for_node=False, required={"address": str, "node": int}),
    "distribute": Action(addresses.distribute, "Distribute addresses", is_for_node=False, required={}),
    "recover": Action(cluster.recover, "Run a recovery", is_for_node=False, required={}),
}


class InvalidAction(Exception):
    """The action is unknown, or the request is malformed."""


class NotAllowed(Exception):
    """The role does not allow this action."""


@dataclass(frozen=True, slots=True)
class Task(Answer):
    """One run of an action. `state` is running, done or failed; `progress` is its current step or result."""

    id: str
    at: str
    text: str
    by: str
    state: str = "running"
    progress: str = ""


def describe_actions(role: Role) -> list[dict[str, Any]]:
    """Describe the actions that a role may run, with the help and confirmation texts of `ctdbctl`."""
    return [
        {
            "name": name,
            "title": action.title,
            "about": (inspect.getdoc(action.command) or "").partition("\n")[0].replace("`", "'"),
            "question": CONFIRMATIONS.get(action.command),
            "is_for_nodes": action.is_for_node,
        }
        for name, action in ACTIONS.items()
        if ROLES[action.command] <= role
    ]


class ActionRunner:
    """Runs actions. `on_change` is called with all tasks whenever one of them changes."""

    def __init__(self, runner: CommandRunner, on_change: Callable[[tuple[Task, ...]], None]) -> None:
        self._runner = runner
        self._on_change = on_change
        #: By id, the oldest first.
        self._tasks: dict[str, Task] = {}

    def start(self, request: Mapping[str, Any], role: Role, by: str) -> Task:
        """Start a task, or return the existing one with this id. Raises InvalidAction, NotAllowed."""
        request_id = request.get("id")
        if not isinstance(request_id, str) or _ID.fullmatch(request_id) is None:
            raise InvalidAction("a request needs an id of 16 to 64 hexadecimal digits")
        if request_id in self._tasks:
            return self._tasks[request_id]
        name = request.get("action")
        action = ACTIONS.get(name) if isinstance(name, str) else None
        if action is None:
            raise InvalidAction(f"there is no action {name!r}")
        if ROLES[action.command] > role:
            audit.info("%s (%s) on the web page: %s: refused", by, role.name.lower(), action.title)
            raise NotAllowed(f"role '{role.name.lower()}' may not do this")
        present = [argument for argument in action.optional if argument in request]
        arguments = {argument: request.get(argument) for argument in (*action.required, *present)}
        for argument, kind in {**action.optional, **action.required}.items():
            if argument in arguments and (
                type(arguments[argument]) is not kind or not str(arguments[argument]).isprintable()
            ):
                raise InvalidAction(f"'{name}' needs '{argument}'")
        if sum(task.state == "running" for task in self._tasks.values()) >= RUNNING_MAX:
            raise InvalidAction(f"{RUNNING_MAX} actions are running; wait for one to finish")
        about = f" {arguments['address']} to" if "address" in arguments else ""
        text = f"{action.title}{about}" + (f" node {arguments['node']}" if "node" in arguments else "")
        task = Task(request_id, format_timestamp(time.time_ns() // 1000), text, by)
        self._update(task)
        spawn(text, self._execute(task, action.command, arguments))
        return task

    async def _execute(self, task: Task, command: Command, arguments: Mapping[str, Any]) -> None:
        def report(what: str) -> None:
            self._update(replace(task, progress=f"waiting until {what}"))

        audit_prefix = f"{task.by} on the web page: {task.text}"
        audit.info("%s: begins", audit_prefix)
        try:
            answer = await self._runner.run_uncached(command, on_progress=report, **arguments)
        except CtdbpyError as error:
            audit.info("%s: %s", audit_prefix, error)
            self._update(replace(task, state="failed", progress=str(error)))
        else:
            audit.info("%s: %s", audit_prefix, answer.done)
            self._update(replace(task, state="done", progress=answer.done))

    def _update(self, task: Task) -> None:
        self._tasks[task.id] = task
        for known in tuple(self._tasks.values()):
            if len(self._tasks) > TASKS_MAX and known.state != "running":
                del self._tasks[known.id]
        self._on_change(tuple(reversed(self._tasks.values())))
