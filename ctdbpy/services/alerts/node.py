# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's files for alerts, and the start of its watcher. 00.ctdb runs this at `setup` and `monitor`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.services.runtime import configured, jobs, state
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.jobs import Job

DATABASE: Final = "ctdbpy_alerts.tdb"
#: In the scripts' lasting state.
URLS_FILE, JOURNAL_FILE = "alert-urls.json", "alert-journal.json"
#: `admin.alerts.watcher`.
JOB: Final = Job("alerts", timeout_s=None, is_essential=True)


def run(event: ScriptEvent) -> None:
    """Handle an event. It never fails: alerts must not keep a node from serving."""
    if found := urls(event):
        jobs.follow(event, JOB)
        event.conditions.extend(codes.ALERT_WITHOUT_URL(receiver=name) for name in found if not found[name])
        event.conditions.extend(codes.ALERT_NOT_DELIVERED(receiver=e) for e in failing(event) if found.get(e))


def urls(event: ScriptEvent) -> dict[str, str]:
    """By name, the URL of each receiver; "" if the cluster has none."""
    return state.read_dict(state.persistent_path(event, URLS_FILE))


def failing(event: ScriptEvent) -> list[str]:
    """The receivers to which the last delivery has failed."""
    return list(state.read_dict(state.persistent_path(event, JOURNAL_FILE)).get("failing", ()))


def lock_file(event: ScriptEvent) -> Path:
    """Beside the socket, so that a node with a full disk can still tell of that."""
    return configured.daemon_socket(event).with_name("alerts.lock")
