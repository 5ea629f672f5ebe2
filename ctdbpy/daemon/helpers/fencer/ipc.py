# SPDX-License-Identifier: GPL-3.0-or-later
"""Messages between the daemon and its two fencing helpers: the fencer and the disk heartbeat process.

Messages are lines of JSON. The daemon first sends a `FencerHello` or `DiskHello` over the socket, with three
file descriptors: shared memory, and an eventfd for each direction. Everything else goes through two
`Mailbox`es in that memory. The helper answers each `FenceRequest` with one `FenceReply`, and may send
`LogLine`s.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from enum import Enum
from typing import Any, Final, get_args

#: Directions of the mailboxes.
TO_FENCER: Final = 0
TO_DAEMON: Final = 1


class FenceAction(Enum):
    """What a device is asked to do."""

    OFF = "off"
    ON = "on"
    STATUS = "status"


@dataclass(frozen=True, slots=True)
class Device:
    """A built-in device, as `ctdbpy.daemon.helpers.fencer.devices` needs it.

    options, secrets: pairs of a name and a value or file.
    """

    kind: str
    target: str
    options: tuple[tuple[str, str], ...] = ()
    secrets: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class FencerHello:
    """The list of devices. Requests refer to them by index."""

    devices: tuple[Device, ...]
    realtime: bool = False


@dataclass(frozen=True, slots=True)
class FenceRequest:
    """Execute an action on a device."""

    request_id: int
    device: int
    action: FenceAction
    timeout_s: float


@dataclass(frozen=True, slots=True)
class CancelRequest:
    """Cancel a request. It still gets a reply."""

    request_id: int


@dataclass(frozen=True, slots=True)
class FenceReply:
    """The result of a request: `state` is "on" or "off", or `error` says why that is not known.

    has_switched: the host is known to have been in the other state before this request.
    """

    request_id: int
    state: str = ""
    error: str = ""
    has_switched: bool = False


@dataclass(frozen=True, slots=True)
class LogLine:
    """A line for the daemon's log. succeeded: False makes it a warning."""

    succeeded: bool
    text: str


@dataclass(frozen=True, slots=True)
class DiskHello:
    """Names the shared disk. In requests to this process, `device` is a pnn.

    A fourth file descriptor is that of the page with this node's lease.
    pidfile: The running daemon holds it. lock_file: The process that writes this node's block holds it.
    """

    path: str
    pnn: int
    pidfile: str
    lock_file: str
    realtime: bool = False


@dataclass(frozen=True, slots=True)
class DiskNodeState:
    """The node's state. nodes: how many blocks to read. quiesced: it holds no records and addresses."""

    nodes: int
    quiesced: bool


@dataclass(frozen=True, slots=True)
class DiskShutdown:
    """The daemon shuts down gracefully."""


@dataclass(frozen=True, slots=True)
class DiskIoResult:
    """All blocks were read and this node's block is written; or `error` says why not.

    is_path_lost: The disk is open, but its path no longer leads to it.
    """

    error: str = ""
    is_path_lost: bool = False


@dataclass(frozen=True, slots=True)
class DiskPeerChanged:
    """Another node's state, as read from the disk, has changed."""

    pnn: int
    state: str


Message = (
    FencerHello
    | FenceRequest
    | CancelRequest
    | FenceReply
    | LogLine
    | DiskHello
    | DiskNodeState
    | DiskShutdown
    | DiskIoResult
    | DiskPeerChanged
)
_KINDS: Final = {kind.__name__: kind for kind in get_args(Message)}


def pack(message: Message) -> bytes:
    """A message as a line."""
    data = asdict(message)
    if isinstance(message, FenceRequest):
        data["action"] = message.action.value
    return json.dumps([type(message).__name__, data]).encode() + b"\n"


def pop_messages(received: bytearray) -> Iterator[Message]:
    """Remove and return all complete messages."""
    while (end := received.find(b"\n")) >= 0:
        kind, data = json.loads(received[:end])
        del received[: end + 1]
        yield _decode(kind, data)


def _decode(kind: str, data: dict[str, Any]) -> Message:
    if kind == FenceRequest.__name__:
        data["action"] = FenceAction(data["action"])
    elif kind == FencerHello.__name__:
        data["devices"] = tuple(
            Device(kind, target, tuple(map(tuple, options)), tuple(map(tuple, secrets)))
            for kind, target, options, secrets in (each.values() for each in data["devices"])
        )
    message: Message = _KINDS[kind](**data)
    return message
