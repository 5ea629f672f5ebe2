# SPDX-License-Identifier: GPL-3.0-or-later
"""A connection to the local daemon for asyncio programs. Any number of requests can be in flight at once.

async with await Connection.open() as daemon:
    print(await daemon.ask(Control.GET_PNN))
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Coroutine, Iterable
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, Self

from ctdbpy.client.connection import DEFAULT_SOCKET, VOLATILE, NoDaemon, TimeUp
from ctdbpy.client.protocol import Protocol, answer_of, attach_control, reply_to
from ctdbpy.client.tasks import spawn
from ctdbpy.errors import ClientError, ProtocolError
from ctdbpy.wire import packets
from ctdbpy.wire.constants import CURRENT_NODE, DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.databases import TraverseStartExt
from ctdbpy.wire.records import RecData

_READ_BYTES: Final = 1 << 20
#: Backpressure: if a queue holds this many messages or bytes, the connection stops reading, even replies,
#: until the caller consumes a message.
MESSAGES_MAX: Final = 10_000
BYTES_MAX: Final = 4 << 20
_TRAVERSE_SRVID: Final = 0xBE << 56


class _Inbox(asyncio.Queue[packets.ReqMessage | None]):
    """Received messages for one srvid. None marks the end."""

    def __init__(self) -> None:
        super().__init__(MESSAGES_MAX)
        self._bytes = 0

    def full(self) -> bool:
        return self._bytes >= BYTES_MAX or super().full()

    def _put(self, item: packets.ReqMessage | None) -> None:
        super()._put(item)
        self._bytes += 0 if item is None else len(item.data)

    def _get(self) -> packets.ReqMessage | None:
        item = super()._get()
        self._bytes -= 0 if item is None else len(item.data)
        return item


class Connection:
    """A connection to the daemon. `timeout_s` limits every wait for an answer."""

    def __init__(
        self, path: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, timeout_s: float
    ) -> None:
        """Use `open`."""
        self.timeout_s = timeout_s
        self._path = path
        self._reader = reader
        self._writer = writer
        self._protocol = Protocol()
        self._pending: dict[int, asyncio.Future[packets.Packet]] = {}
        self._queues: dict[int, _Inbox] = {}
        self._traverses = 0
        self._error: NoDaemon | None = None
        self._reader_task = self.spawn(f"answers from '{path}'", self._read())

    @classmethod
    async def open(cls, path: str | os.PathLike[str] = DEFAULT_SOCKET, *, timeout_s: float = 30.0) -> Self:
        """Connect to the daemon. Raises NoDaemon or TimeUp."""
        name = os.fspath(path)
        try:
            async with asyncio.timeout(timeout_s):
                reader, writer = await asyncio.open_unix_connection(name, limit=_READ_BYTES)
        except TimeoutError:
            raise TimeUp(f"cannot connect to the daemon at '{name}': time is up") from None
        except OSError as error:
            reason = f"{error.strerror}; is ctdbpyd running?"
            raise NoDaemon(f"cannot connect to the daemon at '{name}': {reason}") from error
        connection = cls(name, reader, writer, timeout_s)
        try:
            connection._protocol.pnn = (await connection.control(Control.GET_PNN)).status
        except BaseException:
            await connection.close()
            raise
        return connection

    @property
    def pnn(self) -> int:
        """The number of the daemon's node."""
        return self._protocol.pnn

    async def close(self) -> None:
        """Close the connection. Requests that still wait for an answer raise NoDaemon."""
        self._reader_task.cancel()
        self._fail_pending("it is closed")
        self._writer.close()
        await asyncio.gather(self._reader_task, self._writer.wait_closed(), return_exceptions=True)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.close()

    # -- requests ------------------------------------------------------------------------------------

    async def control(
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
        return reply_to(opcode, await self._request(reqid, data, timeout_s))

    async def controls(
        self,
        opcode: Control,
        value: object = None,
        *,
        nodes: Iterable[int],
        timeout_s: float | None = None,
    ) -> dict[int, packets.ReplyControl]:
        """Send a control to several nodes at once. Returns by pnn the replies that arrive in time."""

        async def one(pnn: int) -> packets.ReplyControl | None:
            try:
                return await self.control(opcode, value, destnode=pnn, timeout_s=timeout_s)
            except TimeUp:
                return None

        pnns = list(nodes)
        replies = await asyncio.gather(*(one(pnn) for pnn in pnns))
        return {pnn: reply for pnn, reply in zip(pnns, replies, strict=True) if reply is not None}

    async def ask(
        self,
        opcode: Control,
        value: object = None,
        *,
        destnode: int = CURRENT_NODE,
        srvid: int = 0,
        timeout_s: float | None = None,
    ) -> Any:
        """Send a control and return the value of its reply. Raises Refused unless its status is 0."""
        reply = await self.control(opcode, value, destnode=destnode, srvid=srvid, timeout_s=timeout_s)
        return answer_of(opcode, reply)

    async def tell(self, opcode: Control, value: object = None, *, destnode: int = CURRENT_NODE) -> None:
        """Send a control without waiting for a reply; the daemon sends none."""
        await self._send(self._protocol.tell(opcode, value, destnode=destnode), self.timeout_s)

    async def message(self, destnode: int, srvid: int, data: bytes) -> None:
        """Send a message. There is no confirmation that it arrived."""
        await self._send(self._protocol.message(destnode, srvid, data), self.timeout_s)

    async def attach(self, name: str, flags: DbFlag = VOLATILE) -> int:
        """Attach a database. Returns its id."""
        db_id: int = await self.ask(attach_control(flags), name)
        return db_id

    # -- messages and traverses ------------------------------------------------------------------------

    @asynccontextmanager
    async def messages(self, srvid: int) -> AsyncIterator[AsyncIterator[packets.ReqMessage]]:
        """Messages to `srvid` that arrive within the `async with` block. Each block needs its own srvid."""
        assert srvid not in self._queues, f"messages to {srvid:#x} go to another block already"
        queue = self._queues[srvid] = _Inbox()
        try:
            await self.ask(Control.REGISTER_SRVID, srvid=srvid)
            yield self._iterate_queue(queue)
        finally:
            del self._queues[srvid]
            # `_read` may be waiting for room in this queue.
            while not queue.empty():
                queue.get_nowait()
            if self._error is None:
                # If the connection ends just now, its error must not replace a cancellation of the caller.
                with suppress(ClientError):
                    await self.control(Control.DEREGISTER_SRVID, srvid=srvid)

    async def _iterate_queue(self, queue: _Inbox) -> AsyncIterator[packets.ReqMessage]:
        while (message := await queue.get()) is not None:
            yield message
        assert self._error is not None
        raise self._error

    async def traverse(self, db_id: int, *, with_empty: bool = False) -> AsyncIterator[RecData]:
        """Iterate over all records of a database in the whole cluster, headers included."""
        self._traverses += 1
        srvid = _TRAVERSE_SRVID | self._traverses << 32 | os.getpid()
        request = TraverseStartExt(db_id, self._protocol.new_id(), srvid, with_empty)
        async with self.messages(srvid) as arriving:
            await self.ask(Control.TRAVERSE_START_EXT, request)
            async for message in arriving:
                record = RecData.unpack(message.data)
                if not record.key and not record.data:
                    return
                yield record

    # -- bytes -------------------------------------------------------------------------------------------

    async def _request(self, reqid: int, data: bytes, timeout_s: float | None) -> packets.Packet:
        limit_s = self.timeout_s if timeout_s is None else timeout_s
        answer: asyncio.Future[packets.Packet] = asyncio.get_running_loop().create_future()
        self._pending[reqid] = answer
        try:
            async with asyncio.timeout(limit_s):
                await self._send(data, limit_s)
                return await answer
        except TimeoutError:
            raise TimeUp(f"cannot get an answer from the daemon at '{self._path}': time is up") from None
        finally:
            self._pending.pop(reqid, None)

    async def _send(self, data: bytes, limit_s: float) -> None:
        if self._error is not None:
            raise self._error
        self._writer.write(data)
        try:
            async with asyncio.timeout(limit_s):
                await self._writer.drain()
        except TimeoutError:
            raise TimeUp(
                f"cannot send to the daemon at '{self._path}': it does not read from the socket"
            ) from None
        except ConnectionError as error:
            raise NoDaemon(f"cannot send to the daemon at '{self._path}': {error.strerror}") from error

    def spawn(self, name: str, coro: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start the reader task. When it exits for any reason, pending requests fail."""
        return spawn(name, coro, lambda _: self._fail_pending("its reader has ended"))

    async def _read(self) -> None:
        reason = "it closed the connection"
        try:
            while data := await self._reader.read(_READ_BYTES):
                self._protocol.feed(data)
                while (packet := self._protocol.next_packet()) is not None:
                    await self._dispatch(packet)
        except (ConnectionError, ProtocolError) as error:
            reason = str(error)
        self._fail_pending(reason)

    async def _dispatch(self, packet: packets.Packet) -> None:
        if isinstance(packet, packets.ReqMessage):
            if (queue := self._queues.get(packet.srvid)) is not None:
                await queue.put(packet)
            return
        answer = self._pending.get(packet.reqid)
        if answer is not None and not answer.done():
            answer.set_result(packet)

    def _fail_pending(self, reason: str) -> None:
        if self._error is not None:
            return
        self._error = NoDaemon(f"cannot get an answer from the daemon at '{self._path}': {reason}")
        for answer in self._pending.values():
            if not answer.done():
                answer.set_exception(self._error)
        for queue in self._queues.values():
            while queue.full():
                queue.get_nowait()
            queue.put_nowait(None)
