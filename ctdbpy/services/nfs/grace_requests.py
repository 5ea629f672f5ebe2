# SPDX-License-Identifier: GPL-3.0-or-later
"""The state files through which events talk to `grace.extension`, which extends grace periods.

    holds/NAME   a reason to extend the grace period of all nodes, with its deadline
    wanted       this node's roles, each with a number that changes when the node gets the role again
    ready        those roles whose clients can reclaim their locks
    due          an event has deferred its notifications to clients
    trouble      why a sentinel lock cannot be used
    log          lines for the daemon's log, which the next `monitor` event prints

A role is LOCK_NODE, or without 61.nlm-forward a public address.
"""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from ctdbpy.conditions import codes
from ctdbpy.services.runtime import checks, commands, configured, state
from ctdbpy.services.runtime.event import ScriptEvent

LOCK_NODE: Final = "lock-node"
#: The hold from the start of a grace period to the end of its takeover run.
TAKEOVER: Final = "takeover"
#: How long a grace period waits for a takeover run, and for clients that do not answer their notifications.
HOLD_TIMEOUT_S: Final = 60.0


def path(event: ScriptEvent, name: str) -> Path:
    """The path of one of the state files."""
    return event.state_dir("nfs-reclaim") / name


def start(event: ScriptEvent) -> None:
    """Start the process, unless it runs already or the daemon does not. Raises ServiceError."""
    if configured.paths(event).socket.exists() and not checks.is_locked(path(event, "process")):
        commands.spawn_event("statd", "reclaim")


def monitor(event: ScriptEvent) -> None:
    """Restart the process if it has exited, and forward its log and warnings. Raises ServiceError."""
    start(event)
    with suppress(FileNotFoundError):
        log = path(event, "log").rename(path(event, "log.old"))
        event.warnings.extend(log.read_text(encoding="utf-8").splitlines())
    if warning := state.read(path(event, "trouble")):
        event.conditions.append(codes.NFS_LOCKS_AT_RISK(error=warning))


def read_roles(event: ScriptEvent, name: str) -> dict[str, int]:
    """The roles that are "wanted" or "ready"."""
    return state.read(path(event, name)) or {}


def set_wanted_roles(event: ScriptEvent, wanted: dict[str, int]) -> None:
    """Have the sentinel locks of these roles acquired, and all others released. Raises ServiceError."""
    if wanted != read_roles(event, "wanted"):
        state.write(path(event, "wanted"), wanted)
        if wanted:
            start(event)


def hold(
    event: ScriptEvent, name: str, duration_s: float, clients: dict[str, list[int]] | None = None
) -> None:
    """Extend the grace period of all nodes for this long, or until `end_hold`. Raises ServiceError.

    clients: NFSv4 clients, each with the nodes that list it now. The hold ends when each is at another node.
    """
    if duration_s > 0:
        state.write(
            path(event, "holds") / name, {"until_s": time.monotonic() + duration_s, "clients": clients}
        )


def end_hold(event: ScriptEvent, name: str) -> None:
    """End a hold, if it exists."""
    state.delete(path(event, "holds") / name)


def active_holds(event: ScriptEvent) -> dict[str, Any]:
    """The holds that have not expired, each with its clients."""
    found = {file.name: state.read(file) for file in path(event, "holds").glob("*")}
    return {
        name: each["clients"] for name, each in found.items() if each and time.monotonic() < each["until_s"]
    }
