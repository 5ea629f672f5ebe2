# SPDX-License-Identifier: GPL-3.0-or-later
"""Notices when an NFSv4.1 or NFSv4.2 client unmounts, so that no grace period waits for it.

Such a client sends DESTROY_CLIENTID, also to a server that has never known it. NFS-Ganesha's list of clients
does not show that reliably: it has one entry for all addresses that a host uses, and the end of any mount or
of an old lease deletes it. Only the packet tells which address the client has left.

Source: RFC 8881 16.2 and 18.50; RFC 2203 5.3.2.2; RFC 4121 4.2.6.1.
"""

from __future__ import annotations

import socket
import struct
from contextlib import ExitStack, suppress
from typing import Final

from ctdbpy.errors import CtdbpyError
from ctdbpy.host.ip.announcements import format_address
from ctdbpy.host.ip.connections import attach_filter
from ctdbpy.host.ip.raw_packets import ETHERTYPE_IPV4, ETHERTYPE_IPV6
from ctdbpy.net.rpc import oncrpc
from ctdbpy.servers.nfs import rpc_packets
from ctdbpy.servers.nfs.rpc_packets import ACCEPT, CALL, HEAD, REJECT, Instruction
from ctdbpy.wire.xdr import XdrReader

_COMPOUND: Final = 1
_DESTROY_CLIENTID: Final = 57
_RPCSEC_GSS, _GSS_INTEGRITY = 6, 2
#: The operation's number and its client id end the packet, except for a checksum of Kerberos.
_OPERATION_BYTES: Final = 12
#: None, and those of AES with SHA-1, SHA-256 and SHA-384. Each has its length and a header before it.
_CHECKSUM_BYTES: Final = (0, *(4 + 16 + digest for digest in (12, 16, 24)))
_PACKETS_MAX: Final = 1000


class Unmounts:
    """Watches the calls to a port from its creation, which raises OSError.

    The kernel passes only packets on that have the operation's number near their end.
    """

    def __init__(self, port: int) -> None:
        self.port = port
        self._sockets: list[socket.socket] = []
        with ExitStack() as opened:
            # A socket for all protocols would get outgoing packets, too, and the kernel would copy each.
            for protocol in (ETHERTYPE_IPV4, ETHERTYPE_IPV6):
                capture = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(protocol))
                self._sockets.append(opened.enter_context(capture))
                capture.setblocking(False)
                attach_filter(capture, rpc_packets.port_filter(port, _operation_filter()))
            self.close = opened.pop_all().close

    def read(self) -> set[tuple[str, str]]:
        """Return each host that has unmounted since the last call, with the address that it had mounted."""
        found = set()
        for capture in self._sockets:
            with suppress(BlockingIOError):
                for _ in range(_PACKETS_MAX):
                    with suppress(struct.error, IndexError, CtdbpyError):
                        packet = rpc_packets.parse(capture.recv(rpc_packets.PACKET_BYTES))
                        if packet.target_port == self.port and any(map(is_unmount, packet.messages)):
                            found.add((format_address(packet.source), format_address(packet.target)))
        return found


def is_unmount(message: bytes) -> bool:
    """Whether this RPC message is a DESTROY_CLIENTID. Raises struct.error or CtdbpyError if it is cut off."""
    _xid, kind, _rpc_version, program, version, procedure = HEAD.unpack_from(message)
    if (kind, program, version, procedure) != (CALL, oncrpc.NFS, 4, _COMPOUND):
        return False
    reader = XdrReader(message[HEAD.size :])
    flavor, credential = reader.uint(), reader.opaque()
    _verifier_flavor, _verifier = reader.uint(), reader.opaque()
    if flavor == _RPCSEC_GSS:
        _gss_version, _gss_procedure, _sequence_number, service = struct.unpack_from("!4I", credential)
        if service == _GSS_INTEGRITY:
            _length, _sequence_number = reader.uint(), reader.uint()
    _tag, _minor_version = reader.opaque(), reader.uint()
    operations, first_operation = reader.uint(), reader.uint()
    return (operations, first_operation) == (1, _DESTROY_CLIENTID)


def _operation_filter() -> list[Instruction]:
    program: list[Instruction] = []
    for checksum_bytes in _CHECKSUM_BYTES:
        distance = _OPERATION_BYTES + checksum_bytes
        program += [
            (0x80, 0, 0, 0),  # A = the packet's length
            (0x14, 0, 0, distance),  # A -= distance
            (0x07, 0, 0, 0),  # X = A
            (0x40, 0, 0, 0),  # A = the word at X
            (0x15, 0, 1, _DESTROY_CLIENTID),
            ACCEPT,
        ]
    return [*program, REJECT]
