# SPDX-License-Identifier: GPL-3.0-or-later
"""A blocking connection to the local daemon: controls, messages, attaching, transactions, traverses.

It handles one request at a time. Messages that arrive in between are queued in `messages`.
"""

from __future__ import annotations

import os
import socket
import struct
import time
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, Final, Self

from ctdbpy.client.authors import Author
from ctdbpy.client.protocol import Protocol, Refused, answer_of, attach_control, encode, reply_to
from ctdbpy.errors import ClientError
from ctdbpy.wire import packets
from ctdbpy.wire.constants import CURRENT_NODE, CallFlag, CallId, DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.databases import TraverseStartExt
from ctdbpy.wire.records import RecBuffer, RecData

__all__ = ["DEFAULT_SOCKET", "VOLATILE", "Connection", "NoDaemon", "Refused", "TimeUp", "answer_of"]

DEFAULT_SOCKET: Final = "/run/ctdb/ctdbd.socket"

VOLATILE: Final = DbFlag(0)


class NoDaemon(ClientError):
    """No daemon answers at the socket, or it closed the connection."""


class TimeUp(ClientError):
    """The daemon did not answer in time."""


class Connection:
    """A connection to the daemon's Unix socket. `timeout_s` limits each wait for an answer.

    Raises NoDaemon if no daemon listens there, and TimeUp if it does not accept the connection in time.
    """

    def __init__(self, path: str | os.PathLike[str] = DEFAULT_SOCKET, *, timeout_s: float = 30.0) -> None:
        self.timeout_s = timeout_s
        self.path = os.fspath(path)
        #: Node actions carry this, for the audit trail.
        self.author = Author()
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._protocol = Protocol()
        self.messages: deque[packets.ReqMessage] = deque()
        try:
            # Use the kernel's timeout here. With Python's, connecting would not wait but fail at once if the
            # daemon's queue of new connections is full.
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, _timeval(timeout_s))
            self._socket.connect(self.path)
            self._socket.settimeout(timeout_s)
            self.pnn = self._protocol.pnn = self.control(Control.GET_PNN).status
        except BlockingIOError as error:
            self._socket.close()
            raise TimeUp(
                f"cannot connect to the daemon at '{self.path}': it did not accept the connection within "
                f"{timeout_s:g} s; it hangs, or too many clients are waiting"
            ) from error
        except OSError as error:
            self._socket.close()
            raise NoDaemon(
                f"cannot connect to the daemon at '{self.path}': {error.strerror}; is ctdbpyd running?"
            ) from error
        except ClientError:
            self._socket.close()
            raise

    def close(self) -> None:
        """Close the connection. The daemon then drops everything that belonged to this client."""
        self._socket.close()

    def fileno(self) -> int:
        """The descriptor for poll: readable if the daemon has sent something or closed the connection."""
        return self._socket.fileno()

    def detach_fd(self) -> int:
        """Hand the socket over to a caller that handles packets itself. This object is closed then."""
        self._socket.settimeout(None)
        return self._socket.detach()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    # -- packets -----------------------------------------------------------------

    def send(self, packet: packets.Packet) -> None:
        """Send one packet. Raises NoDaemon, TimeUp."""
        self._send(encode(packet))

    def _send(self, data: bytes) -> None:
        try:
            self._socket.settimeout(self.timeout_s)
            self._socket.sendall(data)
        except TimeoutError:
            raise TimeUp(
                f"cannot send to the daemon at '{self.path}': it does not read from the socket"
            ) from None
        except OSError as error:
            raise NoDaemon(f"cannot send to the daemon at '{self.path}': {error.strerror}") from error

    def receive(self, timeout_s: float | None = None) -> packets.Packet:
        """Wait for the next packet of any kind. Raises NoDaemon, TimeUp."""
        deadline = time.monotonic() + (self.timeout_s if timeout_s is None else timeout_s)
        while True:
            if (packet := self._protocol.next_packet()) is not None:
                return packet
            left = deadline - time.monotonic()
            if left <= 0:
                raise TimeUp(
                    f"cannot get an answer from the daemon at '{self.path}': time is up; "
                    "it hangs, or waits for a recovery: see 'ctdbctl why recovery'"
                )
            self._socket.settimeout(left)
            try:
                data = self._socket.recv(1 << 20)
            except TimeoutError:
                continue
            except ConnectionError:
                data = b""
            if not data:
                raise NoDaemon(
                    f"cannot get an answer from the daemon at '{self.path}': it closed the connection"
                )
            self._protocol.feed(data)

    def next_message(self, timeout_s: float | None = None) -> packets.ReqMessage:
        """The next message: the oldest queued one, or a new one. Raises NoDaemon, TimeUp."""
        while not self.messages:
            packet = self.receive(timeout_s)
            if isinstance(packet, packets.ReqMessage):
                self.messages.append(packet)
        return self.messages.popleft()

    def message_to(self, *srvids: int, timeout_s: float) -> packets.ReqMessage | None:
        """The next message to one of these srvids, None if none arrives in time. Other ones are queued."""
        for queued in self.messages:
            if queued.srvid in srvids:
                self.messages.remove(queued)
                return queued
        deadline = time.monotonic() + timeout_s
        while True:
            try:
                packet = self.receive(max(0.0, deadline - time.monotonic()))
            except TimeUp:
                return None
            if not isinstance(packet, packets.ReqMessage):
                continue
            if packet.srvid in srvids:
                return packet
            self.messages.append(packet)

    def _wait_for_reply(self, reqid: int, timeout_s: float | None = None) -> packets.Packet:
        # One deadline for all packets: messages, such as the leader's each second, do not extend the wait.
        deadline = time.monotonic() + (self.timeout_s if timeout_s is None else timeout_s)
        while True:
            packet = self.receive(max(0.0, deadline - time.monotonic()))
            if isinstance(packet, packets.ReqMessage):
                self.messages.append(packet)
            elif packet.reqid == reqid:
                return packet

    # -- requests ------------------------------------------------------------------

    def control(
        self,
        opcode: Control,
        value: object = None,
        *,
        destnode: int = CURRENT_NODE,
        srvid: int = 0,
        flags: int = 0,
        timeout_s: float | None = None,
    ) -> packets.ReplyControl:
        """Send a control and wait for its reply, whatever its status. Raises NoDaemon, TimeUp."""
        reqid, data = self._protocol.control(opcode, value, destnode=destnode, srvid=srvid, flags=flags)
        self._send(data)
        return reply_to(opcode, self._wait_for_reply(reqid, timeout_s))

    def controls(
        self,
        opcode: Control,
        value: object = None,
        *,
        nodes: Iterable[int],
        timeout_s: float | None = None,
    ) -> dict[int, packets.ReplyControl]:
        """Send a control to several nodes at once. Returns by pnn the replies that arrive in time."""
        pending = {}
        for pnn in nodes:
            reqid, data = self._protocol.control(opcode, value, destnode=pnn)
            self._send(data)
            pending[reqid] = pnn
        replies: dict[int, packets.ReplyControl] = {}
        deadline = time.monotonic() + (self.timeout_s if timeout_s is None else timeout_s)
        while pending:
            try:
                packet = self.receive(max(0.0, deadline - time.monotonic()))
            except TimeUp:
                break
            if isinstance(packet, packets.ReqMessage):
                self.messages.append(packet)
            elif packet.reqid in pending:
                pnn = pending.pop(packet.reqid)
                if isinstance(packet, packets.ReplyControl):
                    replies[pnn] = packet
        return replies

    def ask(
        self,
        opcode: Control,
        value: object = None,
        *,
        destnode: int = CURRENT_NODE,
        srvid: int = 0,
        timeout_s: float | None = None,
    ) -> Any:
        """Send a control and return the decoded data of its reply. Raises Refused if its status is not 0."""
        return answer_of(
            opcode, self.control(opcode, value, destnode=destnode, srvid=srvid, timeout_s=timeout_s)
        )

    def try_ask(self, opcode: Control, value: object = None, *, destnode: int = CURRENT_NODE) -> Any:
        """Like `ask`, but returns None on a refusal, as from a daemon that does not know the control."""
        reply = self.control(opcode, value, destnode=destnode)
        return answer_of(opcode, reply) if reply.status == 0 else None

    def ask_each(
        self, opcode: Control, value: object = None, *, nodes: Iterable[int], timeout_s: float | None = None
    ) -> dict[int, Any]:
        """Like `controls`, but decodes the replies, and leaves out nodes that refuse."""
        replies = self.controls(opcode, value, nodes=nodes, timeout_s=timeout_s)
        return {pnn: answer_of(opcode, reply) for pnn, reply in replies.items() if reply.status == 0}

    def tell(self, opcode: Control, value: object = None, *, destnode: int = CURRENT_NODE) -> None:
        """Send a control without waiting for a reply; the daemon sends none."""
        self._send(self._protocol.tell(opcode, value, destnode=destnode))

    def listen(self, srvid: int) -> None:
        """Subscribe to messages for `srvid`."""
        self.ask(Control.REGISTER_SRVID, srvid=srvid)

    def call(
        self, db_id: int, key: bytes, callid: int = CallId.NULL, flags: int = CallFlag.IMMEDIATE_MIGRATION
    ) -> bytes:
        """Make this node the owner (dmaster) of a record (NULL), or return the record's value (FETCH)."""
        reqid, data = self._protocol.call(db_id, key, callid, flags)
        self._send(data)
        reply = self._wait_for_reply(reqid)
        if not isinstance(reply, packets.ReplyCall):
            raise ClientError(f"cannot use the answer to a call: it is a {type(reply).__name__}")
        return reply.data

    def message(self, destnode: int, srvid: int, data: bytes) -> None:
        """Send a message. There is no confirmation that it arrived."""
        self._send(self._protocol.message(destnode, srvid, data))

    # -- databases --------------------------------------------------------------------

    def attach(self, name: str, flags: DbFlag = VOLATILE) -> tuple[int, str, int]:
        """Attach a database. Returns its id, the path of its file, and libtdb's flags for opening it."""
        db_id = self.ask(attach_control(flags), name)
        return db_id, self.ask(Control.GETDBPATH, db_id), self.ask(Control.DB_OPEN_FLAGS, db_id)

    def commit(self, db_id: int, records: tuple[RecData, ...]) -> int:
        """Commit records of a persistent database on every node. Returns the status of TRANS3_COMMIT."""
        return self.control(Control.TRANS3_COMMIT, RecBuffer(db_id, records), srvid=db_id).status

    def start_traverse(self, db_id: int, srvid: int, *, with_empty: bool = False) -> None:
        """Have all records sent to `srvid`, one message each. A message with an empty record ends them."""
        self.ask(Control.REGISTER_SRVID, srvid=srvid)
        request = TraverseStartExt(db_id, self._protocol.new_id(), srvid, with_empty)
        self.ask(Control.TRAVERSE_START_EXT, request)

    def traverse(self, db_id: int, *, with_empty: bool = False) -> Iterator[RecData]:
        """Iterate over all records of a database in the whole cluster, headers included."""
        srvid = 0xBE << 56 | os.getpid()
        self.start_traverse(db_id, srvid, with_empty=with_empty)
        while True:
            message = self.next_message()
            if message.srvid != srvid:
                continue
            record = RecData.unpack(message.data)
            if not record.key and not record.data:
                self.control(Control.DEREGISTER_SRVID, srvid=srvid)
                return
            yield record


def _timeval(duration_s: float) -> bytes:
    """The kernel's `struct timeval`. At least one microsecond, because 0 means no limit."""
    seconds, microseconds = divmod(max(round(duration_s * 1_000_000), 1), 1_000_000)
    return struct.pack("@ll", seconds, microseconds)
