# SPDX-License-Identifier: GPL-3.0-or-later
"""Stops a remote node before a recovery, and fetches its volatile records, in one round trip."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.recovery.control_round import ControlRound, RecoveryError, decode_reply
from ctdbpy.wire.codecs import U64, StructureCodec
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import REC_BUFFER_HEADER
from ctdbpy.wire.sites import RemoteCopies, RemoteCopy

#: The leader drops a remote node that sends nothing for this long, plus its RTT allowance.
IDLE_TIMEOUT_S: Final = 3.0
#: Maximum number of bytes of one node's records that the leader holds in memory.
BYTES_MAX: Final = 1 << 30


@dataclass(frozen=True, slots=True)
class RemoteSnapshot:
    """By database: what a stopped remote node says about its copy, and the buffers with its records."""

    copies: Mapping[int, RemoteCopy]
    buffers: Mapping[int, list[bytes]]


def is_volatile(copy: RemoteCopy) -> bool:
    return not copy.flags & (DbFlag.PERSISTENT | DbFlag.REPLICATED)


def decode_copies(reply: ControlReply, pnn: int) -> tuple[RemoteCopy, ...]:
    """Decode a node's answer to STAND_BY. Raises RecoveryError."""
    return decode_reply(StructureCodec[RemoteCopies](RemoteCopies), reply, "its databases", pnn).entries


async def fetch(controls: ControlRound, routing: ControlRouter, pnn: int) -> RemoteSnapshot:
    """Have a remote node freeze its databases and send its volatile records. Raises RecoveryError."""
    buffers: dict[int, list[bytes]] = {}
    counts: Counter[int] = Counter()
    size = 0

    def buffer_arrived(source: int, buffer: bytes) -> None:
        nonlocal size
        if source == pnn and len(buffer) >= REC_BUFFER_HEADER.size and size <= BYTES_MAX:
            size += len(buffer)
            db_id, count = REC_BUFFER_HEADER.unpack_from(buffer)
            counts[db_id] += count
            buffers.setdefault(db_id, []).append(buffer)

    srvid = controls.listen(buffer_arrived)
    try:
        answer = routing.call(pnn, Control.STAND_BY, U64.pack(srvid))
        timeout_s = IDLE_TIMEOUT_S + controls.state.link_allowance_s
        while not answer.done:
            before = size
            pause = controls.runner.sleep(timeout_s + controls.state.sites.extra_timeout_s.get(pnn, 0.0))
            answer.when_done(partial(pause.resolve, None))
            await pause
            if size == before and not answer.done:
                raise RecoveryError(f"it has sent nothing for {timeout_s:g} s")
    finally:
        controls.state.unlisten(srvid)
    reply = answer.result()
    if not reply.is_good:
        raise RecoveryError(reply.error or f"status {reply.status}")
    copies = decode_copies(reply, pnn)
    for copy in copies:
        if is_volatile(copy) and counts[copy.db_id] != copy.number:
            raise RecoveryError(f"{counts[copy.db_id]} of {copy.number} records of {copy.name!r} arrived")
    return RemoteSnapshot({copy.db_id: copy for copy in copies}, buffers)
