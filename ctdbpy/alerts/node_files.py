# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's files for alerts, and the start of its watcher."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ctdbpy.alerts.subject import SEND_ALERTS
from ctdbpy.conditions import codes
from ctdbpy.nas import receiver_urls
from ctdbpy.runtime import jobs
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile


@dataclass(frozen=True, slots=True)
class Deliveries:
    """What the watcher has sent. journal: the rows of `alerts.journal`. failing: see that function."""

    journal: list[Any]
    failing: list[str]


DELIVERIES: Final = StateFile("alert-journal.json", Deliveries, Lifetime.LASTING)


def run(node: Node, _event: Event) -> None:
    """Handle an event. It never fails: alerts must not keep a node from serving."""
    if found := receiver_urls.urls(node):
        jobs.follow(node, SEND_ALERTS)
        node.conditions.extend(codes.ALERT_WITHOUT_URL(receiver=name) for name in found if not found[name])
        node.conditions.extend(codes.ALERT_NOT_DELIVERED(receiver=e) for e in failing(node) if found.get(e))
    elif DELIVERIES.exists(node):
        with suppress(OSError):
            DELIVERIES.delete(node)


def failing(node: Node) -> list[str]:
    """The receivers to which the last delivery has failed."""
    deliveries = DELIVERIES.read(node)
    return deliveries.failing if deliveries else []


def lock_file(node: Node) -> Path:
    """Beside the socket, so that a node with a full disk can still tell of that."""
    return node.daemon_socket.with_name("alerts.lock")
