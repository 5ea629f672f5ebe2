# SPDX-License-Identifier: GPL-3.0-or-later
"""A minimal SNMPv1 client for a PDU: gets and sets one integer.

Source: RFC 1157 (messages), X.690 (encoding).
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import count
from typing import Final

from ctdbpy.daemon.helpers.fencer.device_protocol import DeviceError, Exchange, exchange

PORT: Final = 161

_INTEGER, _OCTETS, _NULL, _OID, _SEQUENCE = 0x02, 0x04, 0x05, 0x06, 0x30
_GET, _RESPONSE, _SET = 0xA0, 0xA2, 0xA3
_VERSION_1: Final = 0
_ERRORS: Final = {
    1: "its answer would be too long",
    2: "it has no such outlet, or is another model",
    3: "it refuses this value",
    4: "this community may only read",
    5: "it reports an internal error",
}


class MalformedSnmp(Exception):
    """A datagram is not an SNMP message."""


@dataclass(frozen=True, slots=True)
class Outlet:
    """One outlet of a PDU, as a `PowerDevice`."""

    community: bytes
    status: str
    control: str
    is_off: int
    turn_off: int
    turn_on: int
    _request_ids: count[int]

    def open(self) -> Exchange[None]:
        """SNMP has no sessions."""
        yield from ()

    def close(self) -> None:
        """SNMP has no sessions."""

    def is_on(self) -> Exchange[bool]:
        value = yield from self._request(_GET, self.status, None)
        return value != self.is_off

    def set_power(self, *, on: bool) -> Exchange[None]:
        yield from self._request(_SET, self.control, self.turn_on if on else self.turn_off)

    def _request(self, kind: int, oid: str, value: int | None) -> Exchange[int]:
        request_id = next(self._request_ids)
        request = pack_request(self.community, kind, request_id, oid, value)

        def read(data: bytes) -> tuple[int, int | None] | None:
            try:
                response_id, error, answer = parse_response(data)
            except MalformedSnmp:
                return None
            return (error, answer) if response_id == request_id else None

        error, answer = yield from exchange(lambda: request, read)
        if error:
            raise DeviceError(_ERRORS.get(error, f"it reports the SNMP error {error}"))
        if answer is None:
            raise DeviceError("its answer is not a number: is it another model?")
        return answer


def pack_request(community: bytes, kind: int, request_id: int, oid: str, value: int | None) -> bytes:
    """Pack a request about one object. A GET has no value."""
    varbind = _pack(_SEQUENCE, _name(oid) + (_pack(_NULL, b"") if value is None else _integer(value)))
    request = _integer(request_id) + _integer(0) + _integer(0) + _pack(_SEQUENCE, varbind)
    return _pack(_SEQUENCE, _integer(_VERSION_1) + _pack(_OCTETS, community) + _pack(kind, request))


def parse_response(data: bytes) -> tuple[int, int, int | None]:
    """Return request id, error status, and the value if it is an integer. Raises MalformedSnmp."""
    body, rest = _split_element(data, _SEQUENCE)
    if rest:
        raise MalformedSnmp
    _version, body = _split_element(body, _INTEGER)
    _community, body = _split_element(body, _OCTETS)
    response, _ = _split_element(body, _RESPONSE)
    request_id, response = _split_element(response, _INTEGER)
    error, response = _split_element(response, _INTEGER)
    _index, response = _split_element(response, _INTEGER)
    varbinds, _ = _split_element(response, _SEQUENCE)
    varbind, _ = _split_element(varbinds, _SEQUENCE)
    _name, value = _split_element(varbind, _OID)
    is_number = value[:1] == bytes((_INTEGER,))
    return (
        _signed(request_id),
        _signed(error),
        _signed(_split_element(value, _INTEGER)[0]) if is_number else None,
    )


def _pack(tag: int, content: bytes) -> bytes:
    length = len(content)
    if length < 0x80:
        return bytes((tag, length)) + content
    size = length.to_bytes((length.bit_length() + 7) // 8, "big")
    return bytes((tag, 0x80 | len(size))) + size + content


def _integer(value: int) -> bytes:
    return _pack(_INTEGER, value.to_bytes(value.bit_length() // 8 + 1, "big", signed=True))


def _name(text: str) -> bytes:
    first, second, *rest = (int(part) for part in text.strip(".").split("."))
    packed = bytearray((first * 40 + second,))
    for part in rest:
        groups = [part & 0x7F]
        while part := part >> 7:
            groups.append(part & 0x7F | 0x80)
        packed += bytes(reversed(groups))
    return _pack(_OID, bytes(packed))


def _split_element(data: bytes, tag: int) -> tuple[bytes, bytes]:
    """The content of the first element, which has to have this tag, and the bytes after it."""
    if len(data) < 2 or data[0] != tag:
        raise MalformedSnmp
    length, start = data[1], 2
    if length & 0x80:
        start += length & 0x7F
        length = int.from_bytes(data[2:start], "big")
    if start + length > len(data):
        raise MalformedSnmp
    return data[start : start + length], data[start + length :]


def _signed(content: bytes) -> int:
    return int.from_bytes(content, "big", signed=True)
