# SPDX-License-Identifier: GPL-3.0-or-later
"""A client of the witness service, which tells SMB clients that their address has moved.

Source: [MS-SWN] 2.2 and 3.1.4.
"""

from __future__ import annotations

import socket
import struct
from dataclasses import dataclass
from typing import Final, Literal

from impacket.dcerpc.v5 import epm, rpcrt, transport
from impacket.uuid import uuidtup_to_bin

from ctdbpy.errors import LabError
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack.stack import NAME

_INTERFACE: Final = uuidtup_to_bin(("ccd8c074-d0e5-4a40-92b4-d074faa6ba28", "1.1"))
_ASYNC_NOTIFY, _REGISTER_EX = 3, 4
_VERSION: Final = 0x20000
_CLIENT_MOVE: Final = 2
_AVAILABLE: Final = 1
_TIMEOUT_S: Final = 900


@dataclass(frozen=True, slots=True)
class WitnessNotification:
    """What has happened to the client's address, or to which address it should move."""

    kind: Literal["available", "unavailable", "move"]
    address: str


class WitnessClient:
    """Registers at `server` for notifications about `address`. Raises LabError and OSError.

    name: the cluster's NetBIOS name. Samba refuses any other.
    """

    def __init__(self, server: str, address: str, name: str = NAME) -> None:
        self._link = transport.DCERPCTransportFactory(
            epm.hept_map(server, _INTERFACE, protocol="ncacn_ip_tcp")
        )
        self._link.set_credentials(USER, PASSWORD)
        self._rpc = self._link.get_dce_rpc()
        self._rpc.set_auth_level(rpcrt.RPC_C_AUTHN_LEVEL_PKT_INTEGRITY)
        self._rpc.connect()
        self._rpc.bind(_INTERFACE)
        names = _string(name) + bytes(4) + _string(address) + _string("client")
        self._rpc.call(_REGISTER_EX, struct.pack("<I", _VERSION) + names + struct.pack("<II", 0, _TIMEOUT_S))
        self._registration = self._receive()
        self._rpc.call(_ASYNC_NOTIFY, self._registration)

    def fileno(self) -> int:
        """A descriptor that is readable when a notification has arrived."""
        return int(self._link.get_socket().fileno())

    def wait(self) -> WitnessNotification:
        """Wait for the next notification."""
        answer = self._receive()
        self._rpc.call(_ASYNC_NOTIFY, self._registration)
        (kind,), message = struct.unpack_from("<I", answer, 4), answer[24:]
        if kind == _CLIENT_MOVE:
            return WitnessNotification("move", socket.inet_ntoa(message[16:20]))
        length, state = struct.unpack_from("<II", message)
        address = message[8:length].decode("utf-16-le").rstrip("\0")
        return WitnessNotification("available" if state == _AVAILABLE else "unavailable", address)

    def close(self) -> None:
        self._rpc.disconnect()

    def _receive(self) -> bytes:
        # impacket would read a closed connection forever.
        if not self._link.get_socket().recv(1, socket.MSG_PEEK):
            raise ConnectionResetError("the witness service has closed the connection")
        answer: bytes = self._rpc.recv()
        if error := int.from_bytes(answer[-4:], "little"):
            raise LabError(f"the witness service has answered with error {error}")
        return answer[:-4]


def _string(text: str) -> bytes:
    """A pointer to a string, in NDR."""
    data = f"{text}\0".encode("utf-16-le")
    return struct.pack("<4I", 1, len(text) + 1, 0, len(text) + 1) + data + bytes(-len(data) % 4)
