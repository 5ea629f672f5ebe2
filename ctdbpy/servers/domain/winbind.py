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
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import Daemon
from ctdbpy.runtime.supervisor import SupervisedService
from ctdbpy.servers.domain import ads, directory, health
from ctdbpy.servers.domain.subject import RENEW_USER_GROUPS
from ctdbpy.servers.smb import configuration_cache

WINBINDD: Final = Daemon(("winbind",), ("winbindd", "-D"), "winbindd", Path("/run/samba/winbindd.pid"))
_PING: Final = ("wbinfo", "--ping")
_READY_TIMEOUT_S: Final = 2.0


def run(node: Node, event: Event) -> None:
    """Handle an event. Raises ServiceError on failure."""
    winbindd = _daemon(node)
    match event.name:
        case "startup":
            _restart(node, winbindd)
        case "shutdown":
            service_control.stop(node, winbindd)
        case "outofservice":
            # It handles no SIGTERM while it waits for a frozen database.
            service_control.kill(node, winbindd)
            node.output.append("stopped winbindd until this node serves again: logins would wait for it")
        case "inservice":
            if service_control.reported_pid(node, winbindd) is None:
                _restart(node, winbindd)
            supervisor.wait_ready(node, _supervised(node, winbindd))
        case "reload":
            service_control.reload(node, winbindd)
        case "monitor":
            supervisor.monitor(node, _supervised(node, winbindd), lambda: _check(node, winbindd))
            _monitor_domain(node, winbindd)
        case supervisor.EXIT_EVENT:
            supervisor.handle_exit(node, _supervised(node, winbindd))
        case _:
            pass  # other events are ignored


def restart(node: Node) -> None:
    """Start winbindd, or restart it. Raises ServiceError."""
    _restart(node, _daemon(node))


def stop(node: Node) -> None:
    """Stop winbindd. Raises ServiceError."""
    service_control.stop(node, _daemon(node))


def is_running(node: Node) -> bool:
    """Whether winbindd runs on this node. Raises ServiceError."""
    return service_control.is_running(node, _daemon(node))


def _monitor_domain(node: Node, winbindd: Daemon) -> None:
    """None of this makes the node unhealthy."""
    health.monitor(node)
    with checks.tolerate_check_errors(node):
        configuration = configuration_cache.load(node)
        if configuration is None or not directory.is_member(configuration):
            return
        jobs.follow(node, RENEW_USER_GROUPS)
        if not health.has_reached_controller(node, service_control.reported_pid(node, winbindd) or 0):
            node.conditions.append(codes.DOMAIN_AWAITED())


def _daemon(node: Node) -> Daemon:
    name = node.option("CTDB_SERVICE_WINBIND")
    return replace(WINBINDD, units=(name,)) if name else WINBINDD


def _restart(node: Node, winbindd: Daemon) -> None:
    try:
        service_control.restart(node, winbindd)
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


def _supervised(node: Node, winbindd: Daemon) -> SupervisedService:
    return SupervisedService(
        "49.winbind",
        winbindd,
        start=lambda: service_control.start(node, winbindd),
        check_ready=lambda: commands.run(_PING, timeout_s=_READY_TIMEOUT_S),
    )


def _check(node: Node, winbindd: Daemon) -> None:
    with checks.report_long_wait(
        node,
        lambda: codes.SCRIPT_WAITS(what="winbindd's answer"),
        lambda: service_control.check_not_stopped(winbindd),
    ):
        commands.run(_PING, timeout_s=None)
