# SPDX-License-Identifier: GPL-3.0-or-later
"""The arbiter's UDP server. It answers only requests that are signed with the key of one of its clusters."""

from __future__ import annotations

import logging
import secrets
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final, NoReturn

import ctdbpy
from ctdbpy.arbiter.clusters import ClusterFiles
from ctdbpy.arbiter.disk_watch import DiskWatch
from ctdbpy.core.arbitration.voter import Voter, VoterRecord
from ctdbpy.core.quorum import format_nodes
from ctdbpy.errors import ConfigError, HostError, ProtocolError
from ctdbpy.wire.arbiter import DATAGRAM_BYTES_MAX, Kind, VoteReply, VoteRequest, seal, unseal

log = logging.getLogger("ctdbpy.arbiter")

#: A problem is logged at most this often, because any host may cause one with each datagram.
LOG_INTERVAL_S: Final = 10.0
#: From <linux/in.h>; Python has it since 3.12.
_IP_PKTINFO: Final = 8
_ANCILLARY_BYTES: Final = 128
_RELEASE: Final = ctdbpy.__version__.encode()

_Ancillary = list[tuple[int, int, bytes]]
_Sender = tuple[Any, ...]


def listen(address: str, port: int) -> socket.socket:
    """A bound socket. Without an address it receives on all, by IPv4 and IPv6. Raises HostError."""
    is_ipv6 = ":" in address if address else socket.has_dualstack_ipv6()
    udp = socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET, socket.SOCK_DGRAM)
    try:
        # A reply has to come from the address to which the request was sent, and a host may have several.
        if is_ipv6:
            udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        else:
            udp.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        udp.bind((address, port))
    except OSError as error:
        udp.close()
        raise HostError(f"cannot listen on UDP port {port}: {error.strerror}") from None
    return udp


class ArbiterServer:
    """Serves any number of clusters. Keys are read for each request, so a new one needs no restart."""

    def __init__(self, files: ClusterFiles) -> None:
        self._files = files
        self._started_s = time.monotonic()
        self._voters: dict[str, Voter] = {}
        self._quiet_until_s = 0.0
        self._disk = DiskWatch(files)
        #: Held while a voter decides. Writes end in other threads.
        self._deciding = threading.Lock()

    def serve(self, udp: socket.socket) -> NoReturn:
        """Answer requests until the process is ended."""
        while True:
            datagram, destination, _flags, sender = udp.recvmsg(DATAGRAM_BYTES_MAX, _ANCILLARY_BYTES)
            self._disk.rehearse_if_due()
            try:
                self.answer(datagram, partial(self._send, udp, destination, sender))
            except (ProtocolError, ConfigError, OSError) as reason:
                self._complain(sender, reason)

    def answer(self, datagram: bytes, send: Callable[[bytes], None]) -> None:
        """Send the reply to a datagram, now or after a write. Raises ProtocolError, ConfigError, OSError."""
        key, body = unseal(datagram, Kind.REQUEST, self._files.read_key)
        request, voter = VoteRequest.unpack(body), self._voter(key.id)

        def send_sealed(reply: VoteReply) -> None:
            flags = reply.flags | self._disk.flags(request.lease_ms / 1000)
            send(seal(key, Kind.REPLY, replace(reply, flags=flags, release=_RELEASE).pack()))

        with self._deciding:
            now_s = time.monotonic()
            before = voter.holder(now_s)
            voter.answer(request, now_s, send_sealed)
            holder = voter.holder(now_s)
        if holder != before:
            log.info("cluster %s: %s has the vote", key.id, "no node" if holder is None else f"node {holder}")

    def _send(self, udp: socket.socket, destination: _Ancillary, sender: _Sender, datagram: bytes) -> None:
        try:
            udp.sendmsg([datagram], [_any_interface(*each) for each in destination], 0, sender)
        except OSError as reason:
            self._complain(sender, reason)

    def _complain(self, sender: _Sender, reason: Exception) -> None:
        if (now_s := time.monotonic()) >= self._quiet_until_s:
            self._quiet_until_s = now_s + LOG_INTERVAL_S
            log.warning("cannot answer %s: %s", sender[0].removeprefix("::ffff:"), reason)

    def _voter(self, key_id: str) -> Voter:
        if key_id not in self._voters:
            try:
                record = self._files.read_record(key_id)
            except ConfigError as reason:
                log.warning("%s; both nodes have to enroll this arbiter again", reason)
                record = None
            if record is not None and not record.members:
                log.warning("cluster %s: %s", key_id, describe(record))
            store = partial(self._store, key_id)
            self._voters[key_id] = Voter(record, self._started_s, store, partial(secrets.randbits, 64))
        return self._voters[key_id]

    def _store(self, key_id: str, record: VoterRecord) -> None:
        def write() -> None:
            is_good = self._disk.write(partial(self._files.write_record, key_id, record))
            if is_good:
                log.info("cluster %s: %s", key_id, describe(record))
            with self._deciding:
                self._voters[key_id].on_stored(is_good=is_good)

        threading.Thread(target=write, daemon=True).start()


def describe(record: VoterRecord | None) -> str:
    """What the arbiter knows about a cluster, for people."""
    if record is None or not record.is_enrolled:
        return "not enrolled; both nodes have to serve and reach this arbiter"
    if not record.members:
        return "the record was restored or copied; a node that starts alone waits for the other one"
    return f"the last commits are on {format_nodes(record.members)}"


def _any_interface(level: int, kind: int, data: bytes) -> tuple[int, int, bytes]:
    """A request's packet info without its interface: the reply keeps the address, but is routed as usual."""
    return level, kind, bytes(4) + data[4:] if level == socket.IPPROTO_IP else data[:16] + bytes(4)
