# SPDX-License-Identifier: GPL-3.0-or-later
"""An agent: a process that runs the tests' actions on one node, one at a time. `worker` has the protocol.

Locks belong to processes, so each lock holder and each waiter of a test is an agent of its own.
"""

from __future__ import annotations

import ctypes
import json
import signal
import socket
from collections.abc import Callable, Mapping
from typing import Any, Final

from ctdbpy.admin.qualify.actions import (
    address_moves,
    contention,
    facts,
    files,
    isolation,
    leases_notify,
    network,
    nfs,
    races,
)
from ctdbpy.admin.qualify.actions.state import State

DEEDS: Final[Mapping[str, Callable[..., object]]] = {
    **files.DEEDS,
    **contention.DEEDS,
    **races.DEEDS,
    **isolation.DEEDS,
    **address_moves.DEEDS,
    **leases_notify.DEEDS,
    **network.DEEDS,
    **nfs.DEEDS,
    **facts.DEEDS,
}
_PR_SET_PDEATHSIG: Final = 1


def serve(line: socket.socket) -> None:
    """Execute requests until the worker closes the socket."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    state = State()
    with line.makefile("rb") as requests:
        for request in requests:
            line.sendall(json.dumps(_carry_out(state, json.loads(request))).encode() + b"\n")


def _carry_out(state: State, request: Mapping[str, Any]) -> dict[str, object]:
    deed = DEEDS.get(request["do"])
    if deed is None:
        return {"id": request["id"], "error": f"this release cannot do '{request['do']}'", "errno": 0}
    try:
        return {"id": request["id"], "result": deed(state, **request["with"])}
    except OSError as error:
        return {"id": request["id"], "error": error.strerror or str(error), "errno": error.errno or 0}
