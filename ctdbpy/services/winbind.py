# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's winbindd: start, stop, and a ping through the interface of its clients."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.services import checks, commands, managers
from ctdbpy.services.event import Event
from ctdbpy.services.managers import Daemon

_WINBINDD: Final = Daemon(("winbind",), ("winbindd", "-D"), "winbindd", Path("/run/samba/winbindd.pid"))


def run(event: Event) -> None:
    """Handle an event. Raises ServiceError with what is wrong."""
    name = event.text("CTDB_SERVICE_WINBIND")
    winbindd = replace(_WINBINDD, units=(name,)) if name else _WINBINDD
    match event.name:
        case "startup":
            managers.restart(event, winbindd)
        case "shutdown":
            managers.stop(event, winbindd)
        case "reload":
            managers.reload(event, winbindd)
        case "monitor":
            with checks.waiting(
                event, lambda: "winbindd's answer", lambda: managers.check_not_stopped(winbindd)
            ):
                commands.run(["wbinfo", "--ping"], timeout_s=None)
        case _:
            pass  # other events do not concern it
