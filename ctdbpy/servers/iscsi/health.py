# SPDX-License-Identifier: GPL-3.0-or-later
"""Check a tgtd as an initiator would: a discovery session in which it lists its targets.

Source: RFC 7143 11.10-11.13 (text and login PDUs), 13 (keys).
"""

from __future__ import annotations

import socket
import struct
import time
from typing import Final

from ctdbpy.errors import ServiceError

INITIATOR: Final = "iqn.2026-11.ctdbpy:monitor"
#: Longer answers are refused: our lists of targets are much shorter.
DATA_BYTES_MAX: Final = 1 << 20

_HEADER_BYTES: Final = 48
_IMMEDIATE: Final = 0x40
_LOGIN: Final = 0x03
_TEXT: Final = 0x04
_LOGIN_RESPONSE: Final = 0x23
_TEXT_RESPONSE: Final = 0x24
_FINAL: Final = 0x80
#: Login flags: go from the operational stage to the full-feature phase at once.
_STAGES: Final = 0x80 | 1 << 2 | 3
_NO_TAG: Final = 0xFFFFFFFF
#: Session identifier (ISID) of type 2, random.
_ISID: Final = bytes((0x80, 0, 0, 0, 0, 1))


def discover(address: str, port: int, *, timeout_s: float) -> None:
    """Log in and ask for the list of targets. Raises ServiceError if that fails or takes too long."""
    deadline_s = time.monotonic() + timeout_s
    try:
        with socket.create_connection((address, port), timeout_s) as connection:
            session = _DiscoverySession(connection, deadline_s)
            keys = {"InitiatorName": INITIATOR, "SessionType": "Discovery", "AuthMethod": "None"}
            head = struct.pack("!BBH", _IMMEDIATE | _LOGIN, _STAGES, 0)
            response = session.request(_LOGIN_RESPONSE, head, _ISID + bytes(2), keys)
            if response[36]:
                raise ServiceError(
                    f"cannot log in to '{address}:{port}': status {response[36]}.{response[37]}"
                )
            head = struct.pack("!BBH", _TEXT, _FINAL, 0)
            session.request(_TEXT_RESPONSE, head, bytes(8), {"SendTargets": "All"}, tag=_NO_TAG)
    except TimeoutError:
        raise ServiceError(
            f"cannot reach the tgtd of '{address}:{port}': no answer within {timeout_s:g} s"
        ) from None
    except OSError as error:
        raise ServiceError(f"cannot reach the tgtd of '{address}:{port}': {error.strerror}") from None


class _DiscoverySession:
    """Sends one request at a time, with the sequence numbers of the protocol."""

    def __init__(self, connection: socket.socket, deadline_s: float) -> None:
        self._connection = connection
        self._deadline_s = deadline_s
        self._cmd_sn = 1
        self._exp_stat_sn = 0

    def request(
        self, opcode: int, head: bytes, lun_field: bytes, keys: dict[str, str], tag: int = 0
    ) -> bytes:
        """Send a request and return the header of the answer.

        lun_field: the 8 bytes where other requests have their LUN.
        """
        data = "".join(f"{key}={value}\0" for key, value in keys.items()).encode()
        length = len(data).to_bytes(4, "big")
        # In a login, the tag field holds the connection's identifier (CID). 0 is right for it.
        numbers = struct.pack("!IIII", self._cmd_sn, tag, self._cmd_sn, self._exp_stat_sn)
        self._connection.settimeout(self._remaining_s())
        self._connection.sendall(
            (head + length + lun_field + numbers).ljust(_HEADER_BYTES, b"\0") + data + bytes(-len(data) % 4)
        )
        response = self._read(_HEADER_BYTES)
        data_length = int.from_bytes(response[5:8], "big")
        if response[0] & 0x3F != opcode or data_length > DATA_BYTES_MAX:
            raise ServiceError(f"cannot read a tgtd's answer: kind 0x{response[0]:02x}, {data_length} bytes")
        self._read(data_length + -data_length % 4 + 4 * response[4])
        self._exp_stat_sn = int.from_bytes(response[24:28], "big") + 1
        return response

    def _read(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            self._connection.settimeout(self._remaining_s())
            part = self._connection.recv(count - len(data))
            if not part:
                raise ConnectionResetError(104, "it closed the connection")
            data += part
        return data

    def _remaining_s(self) -> float:
        remaining_s = self._deadline_s - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError
        return remaining_s
