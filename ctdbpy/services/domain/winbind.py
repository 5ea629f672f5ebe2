# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's winbindd: start, stop, and a health check with `wbinfo --ping`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.services.runtime import checks, commands, service_control, supervisor
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.service_control import Daemon
from ctdbpy.services.runtime.supervisor import SupervisedService

_WINBINDD: Final = Daemon(("winbind",), ("winbindd", "-D"), "winbindd", Path("/run/samba/winbindd.pid"))
_PING: Final = ("wbinfo", "--ping")
_READY_TIMEOUT_S: Final = 2.0


def run(event: ScriptEvent) -> None:
    """Handle an event. Raises ServiceError on failure."""
    name = event.option("CTDB_SERVICE_WINBIND")
    winbindd = replace(_WINBINDD, units=(name,)) if name else _WINBINDD
    match event.name:
        case "startup":
            service_control.restart(event, winbindd)
        case "shutdown":
            service_control.stop(event, winbindd)
        case "reload":
            service_control.reload(event, winbindd)
        case "monitor":
            supervisor.monitor(event, _supervised(event, winbindd), lambda: _check(event, winbindd))
        case supervisor.EXIT_EVENT:
            supervisor.handle_exit(event, _supervised(event, winbindd))
        case _:
            pass  # other events are ignored


def _supervised(event: ScriptEvent, winbindd: Daemon) -> SupervisedService:
    return SupervisedService(
        "49.winbind",
        winbindd,
        start=lambda: service_control.start(event, winbindd),
        check_ready=lambda: commands.run(_PING, timeout_s=_READY_TIMEOUT_S),
    )


def _check(event: ScriptEvent, winbindd: Daemon) -> None:
    with checks.report_long_wait(
        event, lambda: "winbindd's answer", lambda: service_control.check_not_stopped(winbindd)
    ):
        commands.run(_PING, timeout_s=None)
