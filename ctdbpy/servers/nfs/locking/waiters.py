# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the NFSv3 clients that wait for a lock at this host, in its lock manager's messages. No I/O.

Source: RFC 1813 6.1.4; X/Open XNFS, chapter 10.
"""

from __future__ import annotations

import struct
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.errors import CtdbpyError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.servers.nfs.locking.capture import Message
from ctdbpy.servers.nfs.rpc_packets import CALL, HEAD, REPLY
from ctdbpy.wire.xdr import XdrReader

LOCK, CANCEL, UNLOCK, NM_LOCK = 2, 3, 4, 22
GRANTED, BLOCKED, GRACE = 0, 3, 4
VERSION: Final = 4
#: A waiter is due this long after its request. If its lock is not free by then, it waits for its next try.
INTERVAL_S: Final = 2.0
#: Linux repeats its request every 30 s. A client that has been silent for this long is probably gone.
SILENCE_S: Final = 600.0
WAITERS_MAX: Final = 4096
_CALLS_MAX: Final = 4096
RANGE: Final = struct.Struct("!QQ")


@dataclass(frozen=True, slots=True)
class Waiter:
    """A request for a range of the file with this handle. The client's `owner` and `svid` name a process."""

    client: bytes
    owner: bytes
    svid: int
    file: bytes
    offset: int
    length: int
    is_exclusive: bool = field(default=False, compare=False)


class Waiters:
    """The requests to which this host's own lock manager has answered BLOCKED.

    A request that this host forwards, or that the server refuses, makes no waiter.
    """

    def __init__(self) -> None:
        #: By the client's address and port, and the xid: the calls that may wait, until they are answered.
        self._calls: dict[tuple[bytes, int, int], Waiter] = {}
        #: When each waiter has last asked, and when it is due.
        self._asked_s: dict[Waiter, float] = {}
        self._due_s: dict[Waiter, float] = {}

    def __len__(self) -> int:
        return len(self._due_s)

    def note(self, message: Message, now_s: float) -> None:
        """Take note of a message from or to the lock manager. One that is damaged is ignored."""
        xid, kind, _rpc_version, program, version, procedure = HEAD.unpack_from(message.data)
        with suppress(CtdbpyError):
            if kind == REPLY and message.is_outgoing:
                self._note_reply(xid, message, now_s)
            elif (kind, program, version) == (CALL, oncrpc.LOCK_MANAGER, VERSION):
                self._note_call(xid, procedure, message)

    def take_due(self, now_s: float, count: int) -> list[Waiter]:
        """At most so many waiters, those that are due longest first. They come again until `forget`."""
        for waiter in [each for each, asked_s in self._asked_s.items() if now_s - asked_s > SILENCE_S]:
            self.forget(waiter)
        due = [each for each, due_s in self._due_s.items() if due_s <= now_s]
        due = sorted(due, key=self._due_s.__getitem__)[:count]
        for waiter in due:
            self._due_s[waiter] = now_s + INTERVAL_S
        return due

    def forget(self, waiter: Waiter) -> None:
        """It is no waiter any more, unless it asks again."""
        self._asked_s.pop(waiter, None)
        self._due_s.pop(waiter, None)

    def _note_call(self, xid: int, procedure: int, message: Message) -> None:
        key = (message.source, message.source_port, xid)
        if message.is_outgoing:
            self._calls.pop(key, None)
        elif procedure in (CANCEL, UNLOCK):
            self.forget(_parse_call(procedure, message)[0])
        elif procedure in (LOCK, NM_LOCK):
            waiter, may_wait = _parse_call(procedure, message)
            if may_wait:
                self._calls[key] = waiter
            if len(self._calls) > _CALLS_MAX:
                del self._calls[next(iter(self._calls))]

    def _note_reply(self, xid: int, message: Message, now_s: float) -> None:
        waiter = self._calls.pop((message.target, message.target_port, xid), None)
        if waiter is None or (result := oncrpc.decode_reply(xid, message.data)) is None:
            return
        result.opaque()  # The cookie.
        if result.uint() != BLOCKED:
            self.forget(waiter)
        elif waiter in self._due_s or len(self) < WAITERS_MAX:
            self._asked_s[waiter] = now_s
            # A retry must not put it off, or a client that asks often would never be due.
            self._due_s.setdefault(waiter, now_s + INTERVAL_S)


def _parse_call(procedure: int, message: Message) -> tuple[Waiter, bool]:
    """The lock of a call, and its flag `block`. Raises CtdbpyError."""
    call = XdrReader(message.data[HEAD.size :])
    for _ in ("credential", "verifier"):
        call.uint()
        call.opaque()
    call.opaque()  # The cookie.
    may_wait = is_exclusive = False
    if procedure != UNLOCK:
        may_wait, is_exclusive = bool(call.uint()), bool(call.uint())
    _name, file, owner, svid = call.opaque(), call.opaque(), call.opaque(), call.uint()
    offset, length = RANGE.unpack(call.read(RANGE.size))
    return Waiter(message.source, owner, svid, file, offset, length, is_exclusive), may_wait
