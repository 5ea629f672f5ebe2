# SPDX-License-Identifier: GPL-3.0-or-later
"""What the kernel knows about a TCP connection.

Source: `struct tcp_info` in linux/tcp.h.
"""

from __future__ import annotations

import socket
import struct
from typing import Final, NamedTuple

_FIELDS: Final = struct.Struct("=BxBBxB10xI8xI36xI28xI16xQ16xI")
_ESTABLISHED: Final = 1
_OPTION_TIMESTAMPS: Final = 1


class TcpInfo(NamedTuple):
    """Some fields of `struct tcp_info`, by the kernel's names."""

    state: int
    #: Retransmission timeouts in a row, and window or keepalive probes in a row, that got no answer.
    retransmits: int
    probes: int
    options: int
    snd_mss: int
    #: Segments acknowledged by SACK.
    sacked: int
    rtt_us: int
    total_retrans: int
    bytes_acked: int
    notsent_bytes: int

    @property
    def is_established(self) -> bool:
        """True if neither end has closed the connection."""
        return self.state == _ESTABLISHED

    @property
    def header_bytes(self) -> int:
        """The size of the TCP header of a segment with data."""
        return 32 if self.options & _OPTION_TIMESTAMPS else 20


def tcp_info(fd: int) -> TcpInfo:
    """Read TCP_INFO. All fields are 0 if the connection is closed, or if `fd` is -1."""
    data = b""
    if fd >= 0:
        connection = socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, fd)
        try:
            data = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _FIELDS.size)
        except OSError:
            pass
        finally:
            connection.detach()
    return TcpInfo._make(_FIELDS.unpack(data if len(data) == _FIELDS.size else bytes(_FIELDS.size)))


def unanswered(fd: int) -> int:
    """Number of consecutive retransmissions or probes that the peer has not acknowledged."""
    info = tcp_info(fd)
    return max(info.retransmits, info.probes)
