# SPDX-License-Identifier: GPL-3.0-or-later
"""Calls one gRPC method with little processor time, by writing HTTP/2 itself.

A caller on another computer takes no time from the nodes, but gRPC's client for Python on a node does.
The server has the same work with both.

Source: RFC 9113 (frames), RFC 7541 (headers).
"""

from __future__ import annotations

import socket
import struct
from pathlib import Path

from ctdbpy.errors import LabError

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
#: Length and type in one number, flags, stream.
_HEAD = struct.Struct("!IBI")
_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _GOAWAY, _WINDOW = 0, 1, 3, 4, 6, 7, 8
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4
#: Not compressed, and of length 0.
_EMPTY_MESSAGE = bytes(5)
#: The number of the header that the server has noted last.
_NEWEST_HEADER = 62
_LIMIT_S = 30


class LightCaller:
    """A connection to a Unix socket, for answers of less than 64 KB each and 1 GB in all."""

    def __init__(self, path: Path, method: str) -> None:
        headers = {
            b":method": b"POST",
            b":scheme": b"http",
            b":path": method.encode(),
            b":authority": b"localhost",
            b"content-type": b"application/grpc",
            b"te": b"trailers",
            b"grpc-timeout": b"%dS" % _LIMIT_S,
        }
        # The first call spells its headers out, and later ones give their numbers.
        self._headers = b"".join(
            b"\x40%c%b%c%b" % (len(name), name, len(value), value) for name, value in headers.items()
        )
        self._numbers = bytes(0x80 | (_NEWEST_HEADER + age) for age in reversed(range(len(headers))))
        self._stream = -1
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.settimeout(_LIMIT_S)
        self._socket.connect(str(path))
        self._reader = self._socket.makefile("rb")
        self._socket.sendall(
            _PREFACE + _frame(_SETTINGS, 0, 0) + _frame(_WINDOW, 0, 0, (1 << 30).to_bytes(4))
        )

    def call(self) -> bytes:
        """Send an empty request, and return the packed answer. Raises LabError if there is none."""
        self._stream += 2
        self._socket.sendall(
            _frame(_HEADERS, _END_HEADERS, self._stream, self._headers)
            + _frame(_DATA, _END_STREAM, self._stream, _EMPTY_MESSAGE)
        )
        self._headers = self._numbers
        answer = body = b""
        while head := self._reader.read(_HEAD.size):
            both, flags, stream = _HEAD.unpack(head)
            kind, body = both & 0xFF, self._reader.read(both >> 8)
            if kind == _DATA:
                answer += body
            elif kind == _HEADERS and flags & _END_STREAM:
                if not answer:
                    break
                return answer[len(_EMPTY_MESSAGE) :]
            elif kind in (_SETTINGS, _PING) and not flags & _ACK:
                self._socket.sendall(_frame(kind, _ACK, 0, body if kind == _PING else b""))
            elif kind == _GOAWAY or (kind == _RESET and stream == self._stream):
                break
        raise LabError(f"cannot get an answer from the API: its last frame has {body!r}")

    def close(self) -> None:
        """End the connection."""
        self._reader.close()
        self._socket.close()


def _frame(kind: int, flags: int, stream: int, body: bytes = b"") -> bytes:
    return _HEAD.pack(len(body) << 8 | kind, flags, stream) + body
