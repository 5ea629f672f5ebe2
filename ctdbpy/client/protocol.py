# SPDX-License-Identifier: GPL-3.0-or-later
"""The client's side of the protocol, without I/O: requests become bytes, bytes become answers and messages.

`connection.Connection` (blocking) and `aio.Connection` (asyncio) move the bytes.
"""

from __future__ import annotations

import struct
from typing import Any, Final

from ctdbpy.errors import ClientError
from ctdbpy.wire import controls, packets
from ctdbpy.wire.constants import CURRENT_NODE, HEADER_SIZE, CallFlag, CallId, ControlFlag, DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import traversed

_ATTACH: Final = {
    DbFlag(0): Control.DB_ATTACH,
    DbFlag.PERSISTENT: Control.DB_ATTACH_PERSISTENT,
    DbFlag.REPLICATED: Control.DB_ATTACH_REPLICATED,
}
_LENGTH: Final = struct.Struct("=I")


class Refused(ClientError):
    """A daemon answered a control with a `status` other than 0. `reason` is its error text."""

    def __init__(self, text: str, status: int, reason: str = "") -> None:
        super().__init__(text)
        self.status = status
        self.reason = reason or f"status {status}"


class Protocol:
    """One connection. Each request has a number, and its answer carries that number as `reqid`."""

    def __init__(self) -> None:
        self._received = bytearray()
        self._last_id = 0
        #: The number of the daemon's node. `Connection` sets it.
        self.pnn = 0

    # -- requests: each returns its number and the bytes to send ---------------------------------

    def control(
        self,
        opcode: Control,
        value: object = None,
        *,
        destnode: int = CURRENT_NODE,
        srvid: int = 0,
        flags: int = 0,
    ) -> tuple[int, bytes]:
        """A control for a node. With `ControlFlag.NOREPLY` there is no answer."""
        reqid = self.new_id()
        data = controls.encode_request(opcode, value)
        return reqid, encode(packets.ReqControl(0, destnode, 0, reqid, opcode, srvid, 0, flags, data))

    def tell(self, opcode: Control, value: object = None, *, destnode: int = CURRENT_NODE) -> bytes:
        """A control without an answer."""
        return self.control(opcode, value, destnode=destnode, flags=ControlFlag.NOREPLY)[1]

    def call(
        self, db_id: int, key: bytes, callid: int = CallId.NULL, flags: int = CallFlag.IMMEDIATE_MIGRATION
    ) -> tuple[int, bytes]:
        """Make this node the owner (dmaster) of a record (NULL), or read the record's value (FETCH)."""
        reqid = self.new_id()
        return reqid, encode(packets.ReqCall(0, 0, 0, reqid, flags, db_id, callid, 0, key, b""))

    def message(self, destnode: int, srvid: int, data: bytes) -> bytes:
        """A message. It has no answer."""
        return encode(packets.ReqMessage(0, destnode, self.pnn, 0, srvid, data))

    def new_id(self) -> int:
        """A number that no other request of this connection has."""
        self._last_id += 1
        return self._last_id

    # -- answers -------------------------------------------------------------------------------------

    def feed(self, data: bytes) -> None:
        """Buffer bytes received from the daemon."""
        self._received += data

    def next_records(self, srvid: int) -> list[tuple[bytes, bytes]]:
        """Parse leading traverse records from the buffer, as (key, data) pairs. Raises ProtocolError."""
        records, used = traversed(bytes(self._received), srvid)
        del self._received[:used]
        return records

    def next_packet(self) -> packets.Packet | None:
        """The next complete packet, or None. Raises ProtocolError if it cannot be decoded."""
        if len(self._received) < HEADER_SIZE:
            return None
        (length,) = _LENGTH.unpack_from(self._received)
        if len(self._received) < length:
            return None
        data = bytes(self._received[:length])
        del self._received[:length]
        return packets.decode(data)


def attach_control(flags: DbFlag) -> Control:
    """The control that attaches a database of this kind."""
    return _ATTACH[flags]


def encode(packet: packets.Packet) -> bytes:
    """A packet as clients send it."""
    return packet.encode(padded=False)


def reply_to(opcode: Control, packet: packets.Packet) -> packets.ReplyControl:
    """The answer to a control. Raises ClientError if it is another kind of packet."""
    if not isinstance(packet, packets.ReplyControl):
        raise ClientError(f"cannot use the answer to control {opcode.name}: it is a {type(packet).__name__}")
    return packet


def answer_of(opcode: Control, reply: packets.ReplyControl) -> Any:
    """The value that a reply carries. Raises Refused unless its status is 0."""
    if reply.status != 0:
        reason = reply.error or f"status {reply.status}"
        # Some reasons are complete error texts already.
        text = reason if reason.startswith("cannot ") else f"cannot do {opcode.name}: {reason}"
        raise Refused(text, reply.status, reason)
    return controls.decode_reply(opcode, reply.data)
