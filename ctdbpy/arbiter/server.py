# SPDX-License-Identifier: GPL-3.0-or-later
"""The arbiter's UDP server. It answers only requests that are signed with the key of one of its clusters."""

from __future__ import annotations

import logging
import math
import secrets
import socket
import threading
import time
from dataclasses import replace
from functools import partial
from typing import Final, NoReturn

import ctdbpy
from ctdbpy.arbiter.clusters import ClusterFiles
from ctdbpy.core.arbitration.voter import Voter, VoterRecord
from ctdbpy.core.quorum import format_nodes
from ctdbpy.errors import ConfigError, HostError, ProtocolError
from ctdbpy.wire.arbiter import DATAGRAM_BYTES_MAX, Kind, ReplyFlag, VoteRequest, seal, unseal

log = logging.getLogger("ctdbpy.arbiter")

#: A problem is logged at most this often, because any host may cause one with each datagram.
LOG_INTERVAL_S: Final = 10.0
#: Only a failover needs the disk. So a write is rehearsed at this interval, and sooner after a failure.
REHEARSAL_INTERVAL_S, REHEARSAL_RETRY_S = 45.0, 2.0
#: From <linux/in.h>; Python has it since 3.12.
_IP_PKTINFO: Final = 8
_ANCILLARY_BYTES: Final = 128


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
        self._rehearsal_s = 0.0
        self._writable_until_s = math.inf

    def serve(self, udp: socket.socket) -> NoReturn:
        """Answer requests until the process is ended."""
        while True:
            datagram, destination, _flags, sender = udp.recvmsg(DATAGRAM_BYTES_MAX, _ANCILLARY_BYTES)
            if time.monotonic() >= self._rehearsal_s:
                self._rehearsal_s = math.inf
                threading.Thread(target=self.rehearse, daemon=True).start()
            try:
                if reply := self.answer(datagram):
                    udp.sendmsg([reply], [_any_interface(*each) for each in destination], 0, sender)
            except (ProtocolError, ConfigError, OSError) as reason:
                if (now_s := time.monotonic()) >= self._quiet_until_s:
                    self._quiet_until_s = now_s + LOG_INTERVAL_S
                    log.warning("cannot answer %s: %s", sender[0].removeprefix("::ffff:"), reason)

    def answer(self, datagram: bytes) -> bytes:
        """The reply to a datagram; empty if it gets none. Raises ProtocolError, ConfigError and OSError."""
        key, body = unseal(datagram, Kind.REQUEST, self._files.read_key)
        voter, now_s = self._voter(key.id), time.monotonic()
        before = voter.holder(now_s)
        reply = voter.answer(VoteRequest.unpack(body), now_s)
        if (holder := voter.holder(now_s)) != before:
            log.info("cluster %s: %s has the vote", key.id, "no node" if holder is None else f"node {holder}")
        if reply is None:
            return b""
        flags = reply.flags | ReplyFlag.UNWRITABLE * (now_s > self._writable_until_s)
        return seal(key, Kind.REPLY, replace(reply, flags=flags, release=ctdbpy.__version__.encode()).pack())

    def rehearse(self) -> None:
        """Try a write as a failover would need it. One that hangs counts as a failure after a while."""
        self._writable_until_s = min(self._writable_until_s, time.monotonic() + REHEARSAL_INTERVAL_S)
        try:
            self._files.try_write()
        except OSError as error:
            if self._writable_until_s:
                log.error("cannot write to '%s': %s; no failover works", self._files.state, error.strerror)
            self._writable_until_s, self._rehearsal_s = 0.0, time.monotonic() + REHEARSAL_RETRY_S
        else:
            self._writable_until_s, self._rehearsal_s = math.inf, time.monotonic() + REHEARSAL_INTERVAL_S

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
        self._files.write_record(key_id, record)
        log.info("cluster %s: %s", key_id, describe(record))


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
