# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's files for alerts, and the start of its watcher. 00.ctdb runs this at `setup` and `monitor`."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ctdbpy.conditions import codes
from ctdbpy.runtime import configured, jobs
from ctdbpy.runtime.event import ScriptEvent
from ctdbpy.runtime.jobs import Job
from ctdbpy.runtime.state import Lifetime, StateFile

DATABASE: Final = "ctdbpy_alerts.tdb"
#: `alerts.watcher`.
JOB: Final = Job("alerts", timeout_s=None, is_essential=True)


@dataclass(frozen=True, slots=True)
class Deliveries:
    """What the watcher has sent. journal: the rows of `alerts.journal`. failing: see that function."""

    journal: list[Any]
    failing: list[str]


#: URLs contain passwords, so `receivers` writes this file for root alone.
URLS: Final = StateFile("alert-urls.json", dict[str, str], Lifetime.LASTING)
DELIVERIES: Final = StateFile("alert-journal.json", Deliveries, Lifetime.LASTING)


def run(event: ScriptEvent) -> None:
    """Handle an event. It never fails: alerts must not keep a node from serving."""
    if found := urls(event):
        jobs.follow(event, JOB)
        event.conditions.extend(codes.ALERT_WITHOUT_URL(receiver=name) for name in found if not found[name])
        event.conditions.extend(codes.ALERT_NOT_DELIVERED(receiver=e) for e in failing(event) if found.get(e))


def urls(event: ScriptEvent) -> dict[str, str]:
    """By name, the URL of each receiver; "" if the cluster has none."""
    return URLS.read(event) or {}


def failing(event: ScriptEvent) -> list[str]:
    """The receivers to which the last delivery has failed."""
    deliveries = DELIVERIES.read(event)
    return deliveries.failing if deliveries else []


def lock_file(event: ScriptEvent) -> Path:
    """Beside the socket, so that a node with a full disk can still tell of that."""
    return configured.daemon_socket(event).with_name("alerts.lock")
