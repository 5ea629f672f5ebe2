# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's nmbd: start, stop, and a health check with `smbcontrol ping`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.runtime import checks, commands, service_control
from ctdbpy.runtime.event import ScriptEvent
from ctdbpy.runtime.service_control import Daemon

NMBD: Final = Daemon(("nmbd", "nmb"), ("nmbd", "-D"), "nmbd", Path("/run/samba/nmbd.pid"))
#: smbcontrol has to have a timeout. This one is longer than an event.
_PING_TIMEOUT_S: Final = 3600


def run(event: ScriptEvent) -> None:
    """Handle an event. Raises ServiceError on failure."""
    name = event.option("CTDB_SERVICE_NMB")
    nmbd = replace(NMBD, units=(name,)) if name else NMBD
    match event.name:
        case "startup":
            service_control.restart(event, nmbd)
        case "shutdown":
            service_control.stop(event, nmbd)
        case "reload":
            service_control.reload(event, nmbd)
        case "monitor":
            with checks.report_long_wait(
                event,
                lambda: codes.SCRIPT_WAITS(what="nmbd's answer"),
                lambda: service_control.check_not_stopped(nmbd),
            ):
                commands.run(["smbcontrol", "-t", str(_PING_TIMEOUT_S), "nmbd", "ping"], timeout_s=None)
        case _:
            pass  # other events are ignored
