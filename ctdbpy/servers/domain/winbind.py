# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's winbindd: start, stop, a health check with `wbinfo --ping`, and reports on the domain."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import ServiceError
from ctdbpy.runtime import checks, commands, jobs, service_control, supervisor
from ctdbpy.runtime.event import ScriptEvent
from ctdbpy.runtime.service_control import Daemon
from ctdbpy.runtime.supervisor import SupervisedService
from ctdbpy.servers.domain import ads, directory, health, user_groups
from ctdbpy.servers.smb import configuration_cache

WINBINDD: Final = Daemon(("winbind",), ("winbindd", "-D"), "winbindd", Path("/run/samba/winbindd.pid"))
_PING: Final = ("wbinfo", "--ping")
_READY_TIMEOUT_S: Final = 2.0


def run(event: ScriptEvent) -> None:
    """Handle an event. Raises ServiceError on failure."""
    winbindd = _daemon(event)
    match event.name:
        case "startup":
            _restart(event, winbindd)
        case "shutdown":
            service_control.stop(event, winbindd)
        case "outofservice":
            # It handles no SIGTERM while it waits for a frozen database.
            service_control.kill(event, winbindd)
            event.output.append("stopped winbindd until this node serves again: logins would wait for it")
        case "inservice":
            if service_control.reported_pid(event, winbindd) is None:
                _restart(event, winbindd)
            supervisor.wait_ready(event, _supervised(event, winbindd))
        case "reload":
            service_control.reload(event, winbindd)
        case "monitor":
            supervisor.monitor(event, _supervised(event, winbindd), lambda: _check(event, winbindd))
            _monitor_domain(event, winbindd)
        case supervisor.EXIT_EVENT:
            supervisor.handle_exit(event, _supervised(event, winbindd))
        case _:
            pass  # other events are ignored


def is_running(event: ScriptEvent) -> bool:
    """Whether winbindd runs on this node. Raises ServiceError."""
    return service_control.is_running(event, _daemon(event))


def _monitor_domain(event: ScriptEvent, winbindd: Daemon) -> None:
    """None of this makes the node unhealthy."""
    health.monitor(event)
    with checks.tolerate_check_errors(event):
        configuration = configuration_cache.load(event)
        if configuration is None or not directory.is_member(configuration):
            return
        jobs.follow(event, user_groups.JOB)
        if not health.has_reached_controller(event, service_control.reported_pid(event, winbindd) or 0):
            event.conditions.append(codes.DOMAIN_AWAITED())


def _daemon(event: ScriptEvent) -> Daemon:
    name = event.option("CTDB_SERVICE_WINBIND")
    return replace(WINBINDD, units=(name,)) if name else WINBINDD


def _restart(event: ScriptEvent, winbindd: Daemon) -> None:
    try:
        service_control.restart(event, winbindd)
    except ServiceError:
        if realm := _unjoined_realm():
            raise ServiceError(
                f"cannot start winbindd: the cluster has not joined {realm}; run 'ctdbctl domain join', "
                "or 'net ads join' on one node if you have written Samba's settings yourself"
            ) from None
        raise


def _unjoined_realm() -> str:
    """The realm of smb.conf if Samba has never joined it, else ""."""
    with suppress(ServiceError):
        realm = ads.configured_realm(ads.global_parameters())
        if realm and commands.run(["net", "getdomainsid"], timeout_s=ads.TIMEOUT_S, check=False).status:
            return realm
    return ""


def _supervised(event: ScriptEvent, winbindd: Daemon) -> SupervisedService:
    return SupervisedService(
        "49.winbind",
        winbindd,
        start=lambda: service_control.start(event, winbindd),
        check_ready=lambda: commands.run(_PING, timeout_s=_READY_TIMEOUT_S),
    )


def _check(event: ScriptEvent, winbindd: Daemon) -> None:
    with checks.report_long_wait(
        event,
        lambda: codes.SCRIPT_WAITS(what="winbindd's answer"),
        lambda: service_control.check_not_stopped(winbindd),
    ):
        commands.run(_PING, timeout_s=None)
