# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks an SMB server to negotiate. Any answer in SMB proves that it accepts clients and forks for them.

The check does not log in, so no setting about dialects, encryption, signing or guests matters to it.

Source: [MS-SMB2] 3.2.4.2.2.1 (multi-protocol negotiate), [MS-CIFS] 2.2.4.52.1, RFC 1002 4.3.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import Final

from ctdbpy.runtime import addresses

#: Each connection costs the server a process.
_CONNECTIONS_MAX: Final = 16
#: With "SMB 2.???", smbd would expect a second request, and log an error when the connection closes instead.
#: A second request for a newer dialect would make it write to a database of the cluster.
_DIALECTS: Final = b"\x02NT LM 0.12\0\x02SMB 2.002\0"
#: An SMB1 header with command 0x72 and the usual flags, no parameter words, and the dialects. Servers that
#: demand a newer dialect answer it, too, with a refusal in SMB.
_NEGOTIATE: Final = (
    struct.pack("<4sB4xBH20xBH", b"\xffSMB", 0x72, 0x18, 0xC801, 0, len(_DIALECTS)) + _DIALECTS
)
_PROTOCOLS: Final = (b"\xffSMB", b"\xfeSMB")
#: The NetBIOS packet with which smbd refuses a client address ("hosts deny").
_NEGATIVE_RESPONSE: Final = b"\x83"

CLOSED: Final = "it closes the connection without an answer"


def find_failures(targets: Sequence[str], port: int) -> Iterator[tuple[str, str]]:
    """Send a NEGOTIATE to this host's server at each address. Yields address and reason for each failure.

    Raises OSError if the check itself fails.
    """
    local_addresses = addresses.local()
    for first in range(0, len(targets), _CONNECTIONS_MAX):
        with ExitStack() as stack:
            connections = {}
            for address in targets[first : first + _CONNECTIONS_MAX]:
                # Connect from the loopback address. So the check never reaches another host, even if the
                # address moves meanwhile, and smbd accepts it even if "hosts allow" does not list it.
                loopback = "::1" if ":" in address else "127.0.0.1"
                source = (loopback, 0) if loopback in local_addresses else None
                try:
                    connection = stack.enter_context(socket.create_connection((address, port), None, source))
                    connection.sendall(struct.pack(">I", len(_NEGOTIATE)) + _NEGOTIATE)
                    connections[address] = connection
                except ConnectionRefusedError:
                    yield address, "it refuses the connection"
                except ConnectionError:
                    yield address, CLOSED
                except OSError:
                    if address in addresses.local():
                        raise
            for address, connection in connections.items():
                if fault := _check_response(connection):
                    yield address, fault


def _check_response(connection: socket.socket) -> str:
    """What is wrong with the answer, or ""."""
    answer = b""
    with connection.makefile("rb") as stream:
        try:
            answer = stream.read(4)
            if answer[:1] == b"\0":
                # Read all of it: closing a socket with unread data resets the connection, which smbd logs.
                answer += stream.read(int.from_bytes(answer, "big"))
        except ConnectionError:
            pass
    if answer[:1] == _NEGATIVE_RESPONSE or answer[4:8] in _PROTOCOLS:
        return ""
    return "its answer is not SMB" if answer else CLOSED
