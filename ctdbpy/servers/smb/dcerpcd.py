# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's samba-dcerpcd as a standalone daemon, with the witness service: start, stop, and checks."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.runtime import checks, commands, service_control, supervisor
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import Daemon
from ctdbpy.runtime.state import StateFile

SCRIPT: Final = "47.samba-dcerpcd"
_DCERPCD: Final = Daemon(
    ("samba-dcerpcd",),
    ("/usr/libexec/samba/samba-dcerpcd", "-D", "--libexec-rpcds"),
    "samba-dcerpcd",
    Path("/run/samba/samba-dcerpcd.pid"),
)
#: samba-dcerpcd starts up to five of these workers. Each has its own registered clients.
_WITNESS: Final = Daemon((), (), "rpcd_witness")
_PING_TIMEOUT_S: Final = 2
#: The processes that have missed their last ping.
_SILENT: Final = StateFile("dcerpcd/silent", list[int])


def run(node: Node, event: Event) -> None:
    """Handle an event. Raises ServiceError on failure."""
    node, dcerpcd = _with_daemon(node)
    service = supervisor.SupervisedService(SCRIPT, dcerpcd, lambda: service_control.start(node, dcerpcd))
    match event.name:
        case "startup":
            service_control.restart(node, dcerpcd)
        case "shutdown":
            service_control.stop(node, dcerpcd)
        case "reload":
            service_control.reload(node, dcerpcd)
        case "monitor":
            supervisor.monitor(node, service, lambda: _monitor(node, dcerpcd))
        case supervisor.EXIT_EVENT:
            supervisor.handle_exit(node, service)
        case _:
            pass  # other events are ignored


def stop(node: Node) -> None:
    """Stop the RPC servers. Raises ServiceError."""
    service_control.stop(*_with_daemon(node))


def _with_daemon(node: Node) -> tuple[Node, Daemon]:
    """The node with the service manager that can run the daemon, and the daemon."""
    name = node.option("CTDB_SERVICE_SAMBA_DCERPCD")
    dcerpcd = replace(_DCERPCD, units=(name,)) if name else _DCERPCD
    if not name and not service_control.has_unit(dcerpcd):  # Debian has none.
        node = replace(node, environ={**node.environ, "CTDB_SERVICE_MANAGER": "commands"})
    return node, dcerpcd


def _monitor(node: Node, dcerpcd: Daemon) -> None:
    if not service_control.is_running(node, dcerpcd):
        raise ServiceError(
            "samba-dcerpcd does not run; as a daemon of its own it needs "
            "'rpc start on demand helpers = no' in smb.conf"
        )
    with checks.tolerate_check_errors(node):
        _kill_hung(node, dcerpcd)


def _kill_hung(node: Node, dcerpcd: Daemon) -> None:
    """Kill each process that misses two pings in a row. It is restarted, and its clients register again."""
    names = dict.fromkeys(service_control.processes(_WITNESS), _WITNESS.process)
    if main := service_control.main_process(dcerpcd):
        names[main] = dcerpcd.process
    before = _SILENT.read(node) or []
    unresponsive = [pid for pid in names if not _answers_ping(pid)]
    _SILENT.write(node, unresponsive)
    for pid in set(unresponsive).intersection(before):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
            node.conditions.append(codes.SERVER_KILLED(server=names[pid], pid=pid))


def _answers_ping(pid: int) -> bool:
    ping = ["smbcontrol", f"--timeout={_PING_TIMEOUT_S}", str(pid), "ping"]
    try:
        result = commands.run(ping, timeout_s=3 * _PING_TIMEOUT_S, check=False)
    except ServiceError as error:
        raise CheckError(str(error)) from None
    if result.status and "No replies" not in result.output + result.errors and os.path.exists(f"/proc/{pid}"):
        raise CheckError(f"cannot ping process {pid} of the witness service: {result.last_line}")
    return result.status == 0
