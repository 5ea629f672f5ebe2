# SPDX-License-Identifier: GPL-3.0-or-later
"""A control that this node has to answer, and the answer."""

from __future__ import annotations

from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Any, Final

from ctdbpy.core.state import Client
from ctdbpy.wire.packets import ReqControl

#: Status of the answer if an operation has failed.
FAILED: Final = -1


@dataclass(frozen=True, slots=True)
class ControlReply:
    """The answer to a control. The text of an error is sent, too, though most clients ignore it."""

    status: int = 0
    data: bytes = b""
    error: str = ""

    @property
    def is_good(self) -> bool:
        return self.status == 0


OK: Final = ControlReply()
#: A reply, or a procedure that returns it later.
HandlerResult = ControlReply | Coroutine[Any, Any, ControlReply]


def refuse(reason: str, status: int = FAILED) -> ControlReply:
    """An answer that says why the control was refused."""
    return ControlReply(status, b"", reason)


@dataclass(frozen=True, slots=True)
class ClientRequester:
    """A local client waits for the answer."""

    client_id: int
    reqid: int


@dataclass(frozen=True, slots=True)
class NodeRequester:
    """Another node waits for the answer."""

    pnn: int
    reqid: int


@dataclass(frozen=True, slots=True)
class LocalRequester:
    """A procedure of this node waits for the answer."""

    reqid: int


Requester = ClientRequester | NodeRequester | LocalRequester | None


@dataclass(frozen=True, slots=True)
class ControlRequest:
    """A control for this node.

    pnn: The node that sent it; this node for local clients and its own procedures.
    client: The local client that sent it, None if a daemon did.
    requester: Where the answer goes, None if none is wanted.
    """

    control: ReqControl
    pnn: int
    client: Client | None
    requester: Requester
