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
from ctdbpy.admin.commands.answers import Answer, moment
from ctdbpy.admin.commands.confirmations import QUESTIONS
from ctdbpy.admin.commands.table import ROLES, Command, Role
from ctdbpy.api.operations import Operations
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
    takes: Mapping[str, type] = field(default_factory=lambda: {"node": int})
    may_take: Mapping[str, type] = field(default_factory=dict)


ACTIONS: Final[Mapping[str, Action]] = {
    "drain": Action(nodes.drain, "Drain", may_take={"force": bool}),
    "resume": Action(nodes.resume, "Resume"),
    "disable": Action(nodes.disable, "Disable"),
    "stop": Action(nodes.stop, "Stop"),
    "ban": Action(nodes.ban, "Ban", takes={"node": int, "seconds": int}),
    "shutdown": Action(nodes.shutdown, "Shut down"),
    "confirm-off": Action(nodes.confirm_off, "Confirm that it is off"),
    "move": Action(addresses.move, "Move", is_for_node=False, takes={"address": str, "node": int}),
    "distribute": Action(addresses.distribute, "Distribute addresses", is_for_node=False, takes={}),
    "recover": Action(cluster.recover, "Run a recovery", is_for_node=False, takes={}),
}


class WrongOrder(Exception):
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


def offered(role: Role) -> list[dict[str, Any]]:
    """Describe the actions that a role may run, with the help and confirmation texts of `ctdbctl`."""
    return [
        {
            "name": name,
            "title": action.title,
            "about": (inspect.getdoc(action.command) or "").partition("\n")[0].replace("`", "'"),
            "question": QUESTIONS.get(action.command),
            "is_for_nodes": action.is_for_node,
        }
        for name, action in ACTIONS.items()
        if ROLES[action.command] <= role
    ]


class Orders:
    """Runs actions. `on_change` is called with all tasks whenever one of them changes."""

    def __init__(self, operations: Operations, changed: Callable[[tuple[Task, ...]], None]) -> None:
        self._operations = operations
        self._changed = changed
        #: By id, the oldest first.
        self._tasks: dict[str, Task] = {}

    def begin(self, order: Mapping[str, Any], role: Role, by: str) -> Task:
        """Start a task, or return the existing one with this id. Raises InvalidAction, NotAllowed."""
        order_id = order.get("id")
        if not isinstance(order_id, str) or _ID.fullmatch(order_id) is None:
            raise WrongOrder("a request needs an id of 16 to 64 hexadecimal digits")
        if order_id in self._tasks:
            return self._tasks[order_id]
        name = order.get("action")
        action = ACTIONS.get(name) if isinstance(name, str) else None
        if action is None:
            raise WrongOrder(f"there is no action {name!r}")
        if ROLES[action.command] > role:
            audit.info("%s (%s) on the web page: %s: refused", by, role.name.lower(), action.title)
            raise NotAllowed(f"role '{role.name.lower()}' may not do this")
        given = [fact for fact in action.may_take if fact in order]
        facts = {fact: order.get(fact) for fact in (*action.takes, *given)}
        for fact, kind in {**action.may_take, **action.takes}.items():
            if fact in facts and (type(facts[fact]) is not kind or not str(facts[fact]).isprintable()):
                raise WrongOrder(f"'{name}' needs '{fact}'")
        if sum(task.state == "running" for task in self._tasks.values()) >= RUNNING_MAX:
            raise WrongOrder(f"{RUNNING_MAX} actions are running; wait for one to finish")
        about = f" {facts['address']} to" if "address" in facts else ""
        text = f"{action.title}{about}" + (f" node {facts['node']}" if "node" in facts else "")
        task = Task(order_id, moment(time.time_ns() // 1000), text, by)
        self._keep(task)
        spawn(text, self._carry_out(task, action.command, facts), lambda _task: None)
        return task

    async def _carry_out(self, task: Task, command: Command, facts: Mapping[str, Any]) -> None:
        def report(what: str) -> None:
            self._keep(replace(task, progress=f"waiting until {what}"))

        order = f"{task.by} on the web page: {task.text}"
        audit.info("%s: begins", order)
        try:
            answer = await self._operations.call(command, on_progress=report, **facts)
        except CtdbpyError as error:
            audit.info("%s: %s", order, error)
            self._keep(replace(task, state="failed", progress=str(error)))
        else:
            audit.info("%s: %s", order, answer.done)
            self._keep(replace(task, state="done", progress=answer.done))

    def _keep(self, task: Task) -> None:
        self._tasks[task.id] = task
        for known in tuple(self._tasks.values()):
            if len(self._tasks) > TASKS_MAX and known.state != "running":
                del self._tasks[known.id]
        self._changed(tuple(reversed(self._tasks.values())))
