# SPDX-License-Identifier: GPL-3.0-or-later
"""The commands that the web UI offers, and the tasks that run them.

A task continues when its browser disconnects, and all browsers see its progress. The browser gives each
request an id, which makes retries idempotent.
"""

from __future__ import annotations

import inspect
import logging
import re
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, get_origin

from ctdbpy.admin.commands import (
    addresses,
    alerts,
    clients,
    cluster,
    domain,
    exports,
    luns,
    nodes,
    shares,
    users,
)
from ctdbpy.admin.commands.answers import Answer, format_timestamp
from ctdbpy.admin.commands.definition import REQUIRED, Command, Role, loggable, parameters_of
from ctdbpy.admin.commands.table import CONFIRMATIONS, ROLES
from ctdbpy.api.command_runner import CommandRunner
from ctdbpy.client.tasks import spawn
from ctdbpy.errors import CtdbpyError, NeedsForce
from ctdbpy.wire.text import printable

audit = logging.getLogger("ctdbpy.api.audit")

#: Above this many tasks, the oldest finished ones are dropped.
TASKS_MAX: Final = 20
#: The limit of concurrent tasks.
RUNNING_MAX: Final = 20
_ID: Final = re.compile(r"[0-9a-f]{16,64}")
_NODE: Final = "node {node}"


@dataclass(frozen=True, slots=True)
class WebCommand:
    """A command of the web UI. `target` follows the title in a task, and names required arguments."""

    command: Command
    title: str
    target: str = _NODE


WEB_COMMANDS: Final[Mapping[str, WebCommand]] = {
    "drain": WebCommand(nodes.drain, "Drain"),
    "resume": WebCommand(nodes.resume, "Resume"),
    "disable": WebCommand(nodes.disable, "Disable"),
    "stop": WebCommand(nodes.stop, "Stop"),
    "ban": WebCommand(nodes.ban, "Ban"),
    "shutdown": WebCommand(nodes.shutdown, "Shut down"),
    "confirm-off": WebCommand(nodes.confirm_off, "Confirm that it is off"),
    "move": WebCommand(addresses.move, "Move", "{address} to node {node}"),
    "distribute": WebCommand(addresses.distribute, "Distribute addresses", ""),
    "recover": WebCommand(cluster.recover, "Run a recovery", ""),
    "share-add": WebCommand(shares.add, "Add share", "'{share}'"),
    "share-set": WebCommand(shares.set_, "Change share", "'{share}'"),
    "share-rename": WebCommand(shares.rename, "Rename share", "'{share}' to '{name}'"),
    "share-remove": WebCommand(shares.remove, "Remove share", "'{share}'"),
    "share-continuous": WebCommand(shares.continuous, "Continuous availability", "'{share}'"),
    "share-snapshot": WebCommand(shares.snapshot, "Take snapshot", "'{share}'"),
    "share-adopt": WebCommand(shares.adopt, "Adopt share", ""),
    "share-grant": WebCommand(shares.grant, "Grant access", "to '{share}' for '{account}'"),
    "share-revoke": WebCommand(shares.revoke, "Revoke access", "to '{share}' for '{account}'"),
    "user-add": WebCommand(users.add, "Add user", "'{user}'"),
    "user-set": WebCommand(users.set_, "Change user", "'{user}'"),
    "user-password": WebCommand(users.set_password, "Set password", "of '{user}'"),
    "user-disable": WebCommand(users.disable, "Disable user", "'{user}'"),
    "user-enable": WebCommand(users.enable, "Enable user", "'{user}'"),
    "user-remove": WebCommand(users.remove, "Remove user", "'{user}'"),
    "group-add": WebCommand(users.add_group, "Add group", "'{group}'"),
    "group-remove": WebCommand(users.remove_group, "Remove group", "'{group}'"),
    "alert-add": WebCommand(alerts.add, "Add receiver", ""),
    "alert-test": WebCommand(alerts.test, "Test receiver", "'{receiver}'"),
    "alert-remove": WebCommand(alerts.remove, "Remove receiver", "'{receiver}'"),
    "lun-add": WebCommand(luns.add, "Add LUN", "'{file}'"),
    "lun-grow": WebCommand(luns.grow, "Grow LUN", "{number} of '{target}'"),
    "lun-revoke": WebCommand(luns.revoke, "Revoke initiator", "'{initiator}' of '{target}'"),
    "lun-remove": WebCommand(luns.remove, "Remove LUN", "{number} of '{target}'"),
    "export-add": WebCommand(exports.add, "Add export", "'{path}'"),
    "export-set": WebCommand(exports.set_, "Change export", "'{path}'"),
    "export-snapshot": WebCommand(exports.snapshot, "Take snapshot", "'{path}'"),
    "export-remove": WebCommand(exports.remove, "Remove export", "'{path}'"),
    "domain-join": WebCommand(domain.join, "Join domain", "'{realm}'"),
    "domain-leave": WebCommand(domain.leave, "Leave domain", ""),
    "free-locks": WebCommand(clients.free_locks, "Free NFS locks", "of {client}"),
    "close": WebCommand(clients.close, "Close by force", "'{path}'"),
}


class InvalidTask(Exception):
    """The command is unknown, or the request is malformed."""


class NotAllowed(Exception):
    """The role does not allow this command."""


@dataclass(frozen=True, slots=True)
class Task(Answer):
    """One run of a command. `state` is running, done or failed; `progress` is its current step or result."""

    id: str
    at: str
    text: str
    by: str
    state: str = "running"
    progress: str = ""
    warning: str | None = None


def describe_commands(role: Role) -> list[dict[str, Any]]:
    """Describe the commands that a role may run, with the help and confirmation texts of `ctdbctl`."""
    return [
        {
            "name": name,
            "title": offered.title,
            "about": (inspect.getdoc(offered.command) or "").partition("\n")[0].replace("`", "'"),
            "question": CONFIRMATIONS.get(offered.command),
            "is_for_nodes": offered.target == _NODE,
        }
        for name, offered in WEB_COMMANDS.items()
        if ROLES[offered.command] <= role
    ]


def find_command(request: Mapping[str, Any]) -> WebCommand:
    """The command that a request names. Raises InvalidTask."""
    name = request.get("action")
    if not isinstance(name, str) or name not in WEB_COMMANDS:
        raise InvalidTask(f"there is no action {name!r}")
    return WEB_COMMANDS[name]


def parse_arguments(
    name: str, command: Command, request: Mapping[str, Any], target: str = ""
) -> dict[str, Any]:
    """Take a command's arguments from a request, and check their types. Raises InvalidTask."""
    arguments = {}
    for each in parameters_of(command):
        is_required = each.default is REQUIRED or f"{{{each.name}}}" in target
        # The session says who asks.
        if each.name == "by" or not (is_required or each.name in request):
            continue
        value = request.get(each.name)
        if (
            get_origin(each.type) is tuple
            and type(value) is list
            and all(type(item) is str for item in value)
        ):
            value = tuple(value)
        elif each.type is float and type(value) is int:
            value = float(min(max(value, -(2**53)), 2**53))
        elif type(value) is not each.type:
            raise InvalidTask(f"'{name}' needs '{each.name}'")
        arguments[each.name] = value
    return arguments


class TaskRunner:
    """Runs commands. `on_change` is called with all tasks whenever one of them changes."""

    def __init__(self, runner: CommandRunner, on_change: Callable[[tuple[Task, ...]], None]) -> None:
        self._runner = runner
        self._on_change = on_change
        #: By id, the oldest first.
        self._tasks: dict[str, Task] = {}

    def start(self, request: Mapping[str, Any], role: Role, by: str) -> Task:
        """Start a task, or return the existing one with this id. Raises InvalidTask, NotAllowed."""
        request_id = request.get("id")
        if not isinstance(request_id, str) or _ID.fullmatch(request_id) is None:
            raise InvalidTask("a request needs an id of 16 to 64 hexadecimal digits")
        if request_id in self._tasks:
            return self._tasks[request_id]
        offered = find_command(request)
        if ROLES[offered.command] > role:
            audit.info("%s (%s) on the web page: %s: refused", by, role.name.lower(), offered.title)
            raise NotAllowed(f"role '{role.name.lower()}' may not do this")
        arguments = parse_arguments(request["action"], offered.command, request, offered.target)
        if sum(task.state == "running" for task in self._tasks.values()) >= RUNNING_MAX:
            raise InvalidTask(f"{RUNNING_MAX} actions are running; wait for one to finish")
        text = printable(f"{offered.title} {offered.target.format_map(arguments)}".strip())
        task = Task(request_id, format_timestamp(time.time_ns() // 1000), text, by)
        self._update(task)
        spawn(text, self._execute(task, offered.command, arguments))
        return task

    async def _execute(self, task: Task, command: Command, arguments: Mapping[str, Any]) -> None:
        def report(what: str) -> None:
            self._update(replace(task, progress=f"waiting until {what}"))

        audit_prefix = f"{task.by} on the web page: {task.text}"
        audit.info("%s: begins, with %r", audit_prefix, loggable(command, arguments))
        result = replace(
            task, state="failed", progress="it has ended unexpectedly; see the log of ctdbpy-api"
        )
        try:
            answer = await self._runner.run_uncached(command, on_progress=report, **arguments)
            result = replace(
                task, state="done", progress=answer.done, warning=getattr(answer, "warning", None)
            )
        except NeedsForce as error:
            result = replace(result, progress=f"{error.reason}; try again and choose 'Go on' {error.purpose}")
        except CtdbpyError as error:
            result = replace(result, progress=str(error))
        finally:
            audit.info("%s: %s", audit_prefix, printable(result.progress))
            # Browsers hide a result by its age, so a long task must not keep the time of its start.
            self._update(replace(result, at=format_timestamp(time.time_ns() // 1000)))

    def _update(self, task: Task) -> None:
        self._tasks[task.id] = task
        for known in tuple(self._tasks.values()):
            if len(self._tasks) > TASKS_MAX and known.state != "running":
                del self._tasks[known.id]
        self._on_change(tuple(reversed(self._tasks.values())))
