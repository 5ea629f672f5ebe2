# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's nmbd: start, stop, and a health check with `smbcontrol ping`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.runtime import checks, commands, service_control
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import Daemon

NMBD: Final = Daemon(("nmbd", "nmb"), ("nmbd", "-D"), "nmbd", Path("/run/samba/nmbd.pid"))
#: smbcontrol has to have a timeout. This one is longer than an event.
_PING_TIMEOUT_S: Final = 3600


def run(node: Node, event: Event) -> None:
    """Handle an event. Raises ServiceError on failure."""
    name = node.option("CTDB_SERVICE_NMB")
    nmbd = replace(NMBD, units=(name,)) if name else NMBD
    match event.name:
        case "startup":
            service_control.restart(node, nmbd)
        case "shutdown":
            service_control.stop(node, nmbd)
        case "reload":
            service_control.reload(node, nmbd)
        case "monitor":
            with checks.report_long_wait(
                node,
                lambda: codes.SCRIPT_WAITS(what="nmbd's answer"),
                lambda: service_control.check_not_stopped(nmbd),
            ):
                commands.run(["smbcontrol", "-t", str(_PING_TIMEOUT_S), "nmbd", "ping"], timeout_s=None)
        case _:
            pass  # other events are ignored
