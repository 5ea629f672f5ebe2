# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that each multipath device in CTDB_MONITOR_MPDEVICES has a working path."""

from __future__ import annotations

import re
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import commands
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node

#: For all devices together: `multipath` waits for disks that do not answer.
_TIMEOUT_S: Final = 10.0
_ACTIVE: Final = re.compile(r"prio=.* status=active")


def run(node: Node, event: Event) -> None:
    """Handle an event. Raises ServiceError."""
    if event.name != "monitor":
        return
    devices = node.option_list("CTDB_MONITOR_MPDEVICES")
    for device in devices:
        paths = commands.run(
            ["multipath", "-ll", device], timeout_s=_TIMEOUT_S / len(devices), check=False
        ).output
        if not paths.strip():
            raise ServiceError(f"multipathd does not know device '{device}'")
        if not _ACTIVE.search(paths):
            raise ServiceError(f"multipath device '{device}' has no active path")
