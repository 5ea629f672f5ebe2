# SPDX-License-Identifier: GPL-3.0-or-later
"""Passes the events of 00.ctdb on to the services that have no script of their own."""

from __future__ import annotations

from contextlib import nullcontext

from ctdbpy.runtime import checks, jobs, log, subjects
from ctdbpy.runtime.declarations import Service
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node


def run(node: Node, event: Event) -> None:
    """Run the services that want this event, in their order. Raises the first one's error."""
    services = [each for each in subjects.declared(Service) if event.name in each.node_events]
    for service in sorted(services, key=lambda each: each.order):
        if not service.is_needed(node, event):
            continue
        log.start(service.name)
        with checks.tolerate_check_errors(node) if service.tolerates_check_errors else nullcontext():
            service.run(node, event)
    if node.is_health_check:
        jobs.check_agent(node)
