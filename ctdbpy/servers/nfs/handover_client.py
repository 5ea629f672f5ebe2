# SPDX-License-Identifier: GPL-3.0-or-later
"""How event scripts reach the process that runs this node's hand-over (`handover.process`).

A request and its answer are a line of JSON each, on a Unix socket. This module imports little, because each
step of a failover waits for it.
"""

from __future__ import annotations

import json
import select
import socket
import time
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.runtime.node import Node

#: Requests that restore what a firewall has removed. They return "problems", and the fields of `LockRouting`.
CHECK: Final = "check"
CHECK_ROUTING: Final = "check-routing"
#: From the second of these to the first, the process leaves the rules of 61.nlm-forward alone.
BEGIN_ROUTING: Final = "begin-routing"
END_ROUTING: Final = "end-routing"
#: An event may make three requests, and has 30 s for all its scripts.
_TIMEOUT_S: Final = 8.0


def directory(daemon_socket: Path) -> Path:
    """Where the process has its socket and its locks. It outlasts a restart of the daemon."""
    return daemon_socket.with_name("nfs-handover")


def has_started(node: Node) -> bool:
    """Whether a process has been started for this daemon."""
    return (directory(node.daemon_socket) / "socket").exists()


def announce(node: Node, action: str, address: str = "") -> None:
    """Wait until the hand-over is ready for what this event does next; see `inputs.Requested`.

    A failure is only a warning, or addresses would stay on nodes that do not serve them.
    """
    try:
        ask(node, action, address)
    except ServiceError as error:
        node.warnings.append(f"{error}; NFS clients may lose their locks")


def ask(node: Node, action: str, address: str = "") -> dict[str, Any]:
    """Make a request. Starts the process if needed.

    Without a daemon there is nothing to hand over, and the answer is empty. Raises CheckError if the process
    does not answer, and ServiceError if it fails.
    """
    daemon_socket = node.daemon_socket
    if not daemon_socket.exists():
        return {}
    home, deadline_s = directory(daemon_socket), time.monotonic() + _TIMEOUT_S
    options = {name: value for name, value in node.environ.items() if name.startswith("CTDB_")}
    try:
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as answers:
            connection.settimeout(_TIMEOUT_S)
            if connection.connect_ex(str(home / "socket")):
                _start_and_connect(node, connection, home, deadline_s)
            connection.settimeout(max(deadline_s - time.monotonic(), 1.0))
            connection.sendall(json.dumps([action, address, options]).encode() + b"\n")
            answer = dict(json.loads(answers.readline()))
    except (OSError, ValueError) as error:
        reason = "its process has ended" if isinstance(error, ValueError) else error.strerror or error
        raise CheckError(f"cannot get the NFS hand-over ready for '{action}': {reason}") from None
    if "error" in answer:
        raise ServiceError(answer["error"])
    return answer


def _start_and_connect(node: Node, connection: socket.socket, home: Path, deadline_s: float) -> None:
    from ctdbpy.host.files.inotify import Inotify
    from ctdbpy.runtime import commands

    home.mkdir(mode=0o700, exist_ok=True)
    with closing(Inotify()) as changes:
        changes.watch(home)
        poll = select.poll()
        poll.register(changes, select.POLLIN)
        commands.spawn_event(node, "statd", "handover")
        while connection.connect_ex(str(home / "socket")):
            if not poll.poll(max(deadline_s - time.monotonic(), 0.0) * 1000):
                raise TimeoutError("its process does not start")
            changes.clear()
