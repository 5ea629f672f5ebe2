# SPDX-License-Identifier: GPL-3.0-or-later
"""Watches the calls to this host's lock manager during a grace period.

NLM has no call that ends a client's reclaims, and a server's counters do not tell a reclaim from a new
request that it has refused. So the only evidence is in the packets. A client that falls silent has finished
only if its host can still be reached.

Source: packet(7); RFC 5531 9; RFC 1813 6.1.4 (nlm4_lockargs).
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from typing import Final

from ctdbpy.host.ip.announcements import format_address
from ctdbpy.host.ip.connections import attach_filter
from ctdbpy.host.ip.tcp_probes import unreachable
from ctdbpy.net.rpc import oncrpc
from ctdbpy.servers.nfs import rpc_packets
from ctdbpy.servers.nfs.handover.core.model import Reclaims
from ctdbpy.servers.nfs.rpc_packets import CALL, HEAD, REPLY

_ETH_P_ALL: Final = 3
_SO_RCVBUFFORCE: Final = 33
_SOL_PACKET, _PACKET_STATISTICS = 263, 6
_BUFFER_BYTES: Final = 8 << 20
_PACKETS_MAX: Final = 20_000
_LOCK, _LOCK_MSG, _NM_LOCK = 2, 7, 22
#: TCP repeats a lost first packet after a second.
_PROBE_TIMEOUT_S: Final = 1.5
_PROBES_MAX: Final = 256
_TRUE: Final = b"\0\0\0\1"
_LOCKS_MAX: Final = 100_000


class ReclaimFilter:
    """Decides which reclaims extend the grace period.

    A client without a status monitor, such as the branch cache, keeps asking for the locks that it holds, and
    reclaims each that is refused. It does so for as long as the grace period lasts, so only the first reclaim
    of such a lock counts. Other repeats do count: a client may start over before it has reclaimed all.
    """

    def __init__(self) -> None:
        #: By the hash of each lock that was asked for anew: whether it has been reclaimed.
        self._requested: dict[int, bool] = {}

    def counts(self, host: bytes, call: bytes) -> bool:
        """Take note of a host's LOCK call, and return whether it is a reclaim that counts."""
        offset = HEAD.size
        for prefix in (4, 4, 0):  # Skip the credentials and the verifier, with their flavors, and the cookie.
            offset += prefix + 4
            offset += (int.from_bytes(call[offset - 4 : offset]) + 3) & ~3
        # The lock lies between the flag `block`, and the flag `reclaim` with the client's state number.
        lock = hash((host, call[offset + 4 : -8]))
        if call[-8:-4] != _TRUE:
            if len(self._requested) < _LOCKS_MAX:
                self._requested.setdefault(lock, False)
            return False
        if lock not in self._requested:
            return True
        is_repeat, self._requested[lock] = self._requested[lock], True
        return not is_repeat


class LockCalls:
    """Counts from its creation, which raises OSError."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ETH_P_ALL))
        self._socket.setblocking(False)
        attach_filter(self._socket, rpc_packets.port_filter(port))
        with suppress(OSError):
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        self._count = 0
        self._filter = ReclaimFilter()
        #: By host: the xid of its last reclaim, until that is answered.
        self._unanswered: dict[bytes, int] = {}
        #: Hosts that have reclaimed: since the last `read`, before it, and those that then did not answer.
        self._active: set[bytes] = set()
        self._silent: set[bytes] = set()
        self._cut_off: set[bytes] = set()

    def close(self) -> None:
        self._socket.close()

    def expect_all_again(self) -> None:
        """Clients are admitted once more, perhaps to a new server that has none of their locks."""
        self._filter = ReclaimFilter()

    def read(self) -> Reclaims:
        """Evaluate the packets since the last call."""
        callers: set[bytes] = set()
        with suppress(BlockingIOError):
            for _ in range(_PACKETS_MAX):
                packet, (interface, *_) = self._socket.recvfrom(rpc_packets.PACKET_BYTES)
                if interface != "lo":
                    with suppress(struct.error, IndexError):
                        self._evaluate(packet, callers)
        _received, dropped = struct.unpack("II", self._socket.getsockopt(_SOL_PACKET, _PACKET_STATISTICS, 8))
        if dropped:  # They may have been reclaims, or their answers.
            self._count += 1
            self._unanswered.clear()
        probed = set(sorted(self._silent - self._active)[:_PROBES_MAX])
        absent = unreachable({(host, oncrpc.PORTMAPPER_PORT) for host in probed}, _PROBE_TIMEOUT_S)
        self._cut_off = (self._cut_off - self._active) | {host for host, _port in absent}
        self._silent, self._active = (self._silent - probed) | self._active, set()
        is_unfinished = bool(self._unanswered or self._silent or self._cut_off)
        return Reclaims(self._count, is_unfinished, frozenset(map(format_address, callers)))

    def _evaluate(self, packet: bytes, callers: set[bytes]) -> None:
        source, source_port, target, target_port, messages = rpc_packets.parse(packet)
        for message in messages:
            xid, kind, _rpc_version, program, _version, procedure = HEAD.unpack_from(message)
            if (kind, source_port) == (REPLY, self._port):
                # A client's NULL call, which has an empty result, only shows that it has connected.
                if len(message) > HEAD.size:
                    callers.add(target)
                if self._unanswered.get(target) == xid:
                    del self._unanswered[target]
                    self._active.add(target)
                    self._count += 1
            elif (kind, target_port, program) == (CALL, self._port, oncrpc.LOCK_MANAGER):
                if procedure not in (_LOCK, _LOCK_MSG, _NM_LOCK) or not self._filter.counts(source, message):
                    continue
                self._count += 1
                self._active.add(source)
                if procedure == _LOCK_MSG:  # Its result is a call to the client.
                    callers.add(source)
                else:
                    self._unanswered[source] = xid
