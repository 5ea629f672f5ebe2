# SPDX-License-Identifier: GPL-3.0-or-later
"""The event scripts of this node: run them, and show their results and output."""

from __future__ import annotations

import errno
import os
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import ClassVar, Final

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.client import event_socket
from ctdbpy.client.connection import answer_of
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.targets import resolve_node
from ctdbpy.core.events.events import EVENTS
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.runtime.event_scripts import COMPONENT, event_paths, format_script_status
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.events import EventStatus, RunRequest, StatusRequest
from ctdbpy.wire.extensions import CheckResult

#: The default timeout for scripts.
DEFAULT_TIMEOUT_S: Final = 60
#: The daemon counts the seconds in 32 bits.
_TIMEOUT_MAX_S: Final = 2**31 - 1


@dataclass(frozen=True, slots=True)
class ScriptRun(Answer):
    """The result of one script.

    Attributes:
        status: `OK`, `DISABLED`, `TIMEDOUT`, or `ERROR` and the exit status.
        result: The exit status, or a negative errno.
    """

    OLD: ClassVar[Mapping[str, str]] = {"began_at": "began"}

    script: str
    status: str
    seconds: float
    began_at: str
    output: str
    result: int = 0


@dataclass(frozen=True, slots=True)
class EventRun(Answer):
    """The results of an event's last run, in the order of the scripts."""

    event: str
    scripts: tuple[ScriptRun, ...]


@command("Scripts", Role.VIEW)
def status(cluster: Cluster, *, event: str = "monitor", node: int | None = None) -> EventRun:
    """Show the results of the last run of an event's scripts on a node."""
    if (pnn := resolve_node(cluster.connection, node)) != cluster.connection.pnn:
        remote = cluster.connection.control(Control.GET_SCRIPTS, event, destnode=pnn)
        if remote.status != 0:
            reason = remote.error or "it runs an older release"
            raise ClientError(f"cannot show event '{event}' of node {pnn}: {reason}")
        return EventRun(event, to_script_runs(decode_reply(Control.GET_SCRIPTS, remote.data)))
    request = StatusRequest(COMPONENT, event)
    reply = event_socket.ask(event_paths().event_socket, request, timeout_s=cluster.connection.timeout_s)
    if reply.result == errno.EINVAL:
        raise ClientError(f"cannot show event '{event}': it has never run since the daemon began")
    if reply.result == errno.ENOENT:
        raise ClientError(f"cannot show event '{event}': no event script was ever enabled on this node")
    if reply.result or reply.status is None:
        raise ClientError(f"cannot show event '{event}': {os.strerror(abs(reply.result))}")
    return EventRun(event, to_script_runs(reply.status))


def to_script_runs(found: EventStatus) -> tuple[ScriptRun, ...]:
    """Convert the status of an event to the results of its scripts."""
    return tuple(
        ScriptRun(
            script=each.name,
            status=format_script_status(each),
            seconds=round(each.end.time_s - each.begin.time_s, 3),
            began_at=datetime.fromtimestamp(each.begin.time_s, UTC).isoformat(timespec="milliseconds"),
            output=each.output or "",
            result=each.result,
        )
        for each in found.scripts
    )


@dataclass(frozen=True, slots=True)
class ScriptsDone(Answer):
    """The scripts that have run."""

    done: str
    scripts: tuple[str, ...]


@command("Scripts", Role.ADMINISTER, audit=("event/{event}", "run"))
def run(
    cluster: Cluster, *, event: str, arguments: str = "", limit_s: int = DEFAULT_TIMEOUT_S
) -> ScriptsDone:
    """Run the scripts of an event on this node now, one after the other, until one fails.

    Args:
        limit_s: The timeout; 0 disables it.
    """
    if not 0 <= limit_s <= _TIMEOUT_MAX_S:
        raise InvalidArgument(
            f"cannot run scripts for {limit_s} s: give 0 for no limit, or up to {_TIMEOUT_MAX_S}"
        )
    socket = event_paths().event_socket
    request = RunRequest(COMPONENT, event, arguments or None, limit_s)
    result = event_socket.ask(socket, request, timeout_s=limit_s + 30.0 if limit_s else None).result
    if event == "monitor" and abs(result) == errno.ECANCELED:
        result = _await_health_check(cluster, limit_s + 30.0)
    if result:
        reasons = {
            errno.ENOEXEC: "a script failed",
            errno.ETIMEDOUT: "a script hung",
            errno.ECANCELED: "cancelled",
        }
        why = reasons.get(abs(result), os.strerror(abs(result)))
        raise ClientError(f"cannot run event '{event}': {why}; see `ctdbctl script status {event}`")
    last_run = event_socket.ask(socket, StatusRequest(COMPONENT, event), timeout_s=DEFAULT_TIMEOUT_S).status
    scripts = (
        tuple(each.script for each in to_script_runs(last_run) if each.status != "DISABLED")
        if last_run
        else ()
    )
    text = f"the scripts of {event} have run" if scripts else f"no script is enabled: none has run on {event}"
    return ScriptsDone(text, scripts)


def require_event(name: str) -> None:
    """Raise ClientError if there is no such event."""
    if name not in EVENTS:
        raise NotFound(f"there is no event '{name}'; there are {', '.join(EVENTS)}")


def _await_health_check(cluster: Cluster, timeout_s: float) -> int:
    """Have the daemon run `monitor`. If this command retried, the two would keep cancelling each other."""
    pnn = cluster.connection.pnn
    reply = cluster.connection.controls(Control.CHECK_HEALTH, nodes=[pnn], timeout_s=timeout_s).get(pnn)
    if (
        reply is None
        or reply.status
        or (found := answer_of(Control.CHECK_HEALTH, reply)) == CheckResult.UNKNOWN
    ):
        return errno.ECANCELED
    return errno.ENOEXEC if found == CheckResult.BAD else 0
