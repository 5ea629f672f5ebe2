# SPDX-License-Identifier: GPL-3.0-or-later
"""An agent: a process that runs the tests' steps on one node, one at a time. `worker` has the protocol.

Locks belong to processes, so each lock holder and each waiter of a test is an agent of its own.
"""

from __future__ import annotations

import ctypes
import inspect
import json
import signal
import socket
from collections.abc import Callable, Mapping
from typing import Any, Final

from ctdbpy.admin.qualify.steps import (
    address_moves,
    contention,
    facts,
    files,
    isolation,
    leases_notify,
    network,
    nfs,
    nfs_data,
    races,
)
from ctdbpy.admin.qualify.steps.state import AgentState

STEPS: Final[Mapping[str, Callable[..., object]]] = {
    name: function
    for module in (
        address_moves,
        contention,
        facts,
        files,
        isolation,
        leases_notify,
        network,
        nfs,
        nfs_data,
        races,
    )
    for name, function in inspect.getmembers(module, inspect.isfunction)
    if function.__module__ == module.__name__ and not name.startswith("_")
}
_PR_SET_PDEATHSIG: Final = 1


def serve(sock: socket.socket) -> None:
    """Execute requests until the worker closes the socket."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    state = AgentState()
    with sock.makefile("rb") as requests:
        for request in requests:
            sock.sendall(json.dumps(_execute(state, json.loads(request))).encode() + b"\n")


def _execute(state: AgentState, request: Mapping[str, Any]) -> dict[str, object]:
    step = STEPS.get(request["do"])
    if step is None:
        return {"id": request["id"], "error": f"this release cannot do '{request['do']}'", "errno": 0}
    try:
        return {"id": request["id"], "result": step(state, **request["with"])}
    except OSError as error:
        return {"id": request["id"], "error": error.strerror or str(error), "errno": error.errno or 0}
