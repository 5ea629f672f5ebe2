# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps `ctdbpy-api` running on this node while `ctdbctl page --open` is in force.

The server reads that setting itself, and opens and closes its port. So this module only starts it, and
stops it on a host that is no node any more. It does not enable the unit: nothing stays behind on a node after
a close, or after the way back to an older release.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from ctdbpy.client.nodes import Cluster, active
from ctdbpy.conditions import codes
from ctdbpy.errors import ClientError, ServiceError
from ctdbpy.host.unix_socket import peer_credentials
from ctdbpy.runtime import addresses, commands, jobs, service_control
from ctdbpy.runtime.declarations import Outcome
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.servers.api.api_database import DATABASE, parse_port_setting, read_local_copy
from ctdbpy.servers.api.subject import KEEP_API_RUNNING, START_TIMEOUT_S
from ctdbpy.waiting import attempts
from ctdbpy.wire.constants import RecoveryMode, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

UNIT: Final = "ctdbpy-api"
#: The web UI's socket, beside the daemon's.
PAGE_SOCKET: Final = "page.socket"
_POLL_INTERVAL_S: Final = 0.5
_DAEMON_TIMEOUT_S: Final = 5.0
_STOP_TIMEOUT_S: Final = 30.0
_ALL_ADDRESSES: Final = ("0.0.0.0", "::")


def inputs(node: Node) -> object:
    with node.connect(timeout_s=_DAEMON_TIMEOUT_S) as connection:
        return connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(DATABASE)), _server_pid(node)


def run(node: Node, _event: Event) -> None:
    """Handle `monitor`. A cluster that has never used the API pays nothing for it."""
    if node.has_database(DATABASE):
        jobs.follow(node, KEEP_API_RUNNING)


def ensure_listening(node: Node) -> Outcome:
    """The job: if the port is to be open, start the server, and report if it does not listen."""
    port = _wanted_port(node)
    if port is None:
        return Outcome(None, needs_retry=True)
    if not port:
        return Outcome()
    try:
        if _server_pid(node) is None:
            _start(node)
    except ServiceError as error:
        return Outcome([codes.WEB_UI_NOT_SERVED(port=port, error=error)], needs_retry=True)
    # Poll, because the kernel does not report when another process begins to listen.
    for _ in attempts(_POLL_INTERVAL_S, START_TIMEOUT_S):
        if port in open_ports(_endpoints(node)):
            return Outcome()
    # The setting may have changed during the wait.
    conditions = [codes.WEB_UI_NOT_SERVED(port=port, error="")] if _wanted_port(node) == port else None
    return Outcome(conditions, needs_retry=True)


def endpoints(node: Node, *, runs_job: bool = False) -> list[tuple[str, int]]:
    """The addresses and TCP ports on which this node's server listens. runs_job: also trigger the job."""
    if runs_job:
        jobs.trigger(node, KEEP_API_RUNNING)
    return _endpoints(node)


def open_ports(listening: Iterable[Sequence[Any]]) -> set[int]:
    """The ports of those `endpoints` that are for all addresses of a host."""
    return {port for address, port in listening if address in _ALL_ADDRESSES}


def own_ports(node: Node) -> set[int]:
    """The TCP ports on which this node's server listens. Empty if it hangs."""
    try:
        return {port for _address, port in _endpoints(node)}
    except OSError:
        return set()


def network_ports(daemon_socket: Path) -> set[int]:
    """The TCP ports on which the server beside this daemon listens for other hosts. Raises OSError."""
    pid = _pid_beside(daemon_socket)
    listening = addresses.listening_endpoints(pid) if pid else []
    return {port for address, port in listening if not ip_address(address).is_loopback}


def retire(node: Node) -> None:
    """Stop the server, whichever way it was started, and do not start it at boot. Raises ServiceError."""
    if service_control.is_systemd(node):
        # A host may lack the unit. What counts is that no server is left.
        commands.run(["systemctl", "disable", "--now", UNIT], timeout_s=_STOP_TIMEOUT_S, check=False)
    try:
        if pid := _server_pid(node):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
        for _ in attempts(_POLL_INTERVAL_S, _STOP_TIMEOUT_S):
            if _server_pid(node) is None:
                return
    except OSError as error:
        raise ServiceError(f"cannot stop {UNIT}: {error}") from None
    raise ServiceError(f"cannot stop {UNIT}: it does not exit within {_STOP_TIMEOUT_S:g} s")


def _wanted_port(node: Node) -> int | None:
    """0 if it is closed. None if this node does not serve, because its copy may then have missed a close."""
    try:
        with node.connect(timeout_s=_DAEMON_TIMEOUT_S) as connection:
            is_serving = (
                connection.ask(Control.GET_RUNSTATE) == RunState.RUNNING
                and connection.control(Control.GET_RECMODE).status == RecoveryMode.NORMAL
                and connection.pnn in active(Cluster(connection).nodes())
            )
            return parse_port_setting(read_local_copy(connection)).port if is_serving else None
    except ClientError:
        return None


def _start(node: Node) -> None:
    if service_control.is_systemd(node):
        commands.run(["systemctl", "start", UNIT], timeout_s=START_TIMEOUT_S)
    else:
        # A second server would exit by itself.
        commands.spawn_detached([sys.executable, "-P", "-m", "ctdbpy.api.server"])


def _endpoints(node: Node) -> list[tuple[str, int]]:
    pid = _server_pid(node)
    return addresses.listening_endpoints(pid) if pid else []


def _server_pid(node: Node) -> int | None:
    return _pid_beside(node.daemon_socket)


def _pid_beside(daemon_socket: Path) -> int | None:
    """The process behind the web UI's socket, whichever way it was started."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(_DAEMON_TIMEOUT_S)
        try:
            probe.connect(str(daemon_socket.with_name(PAGE_SOCKET)))
        except (FileNotFoundError, ConnectionRefusedError):
            return None
        return peer_credentials(probe).pid
