# SPDX-License-Identifier: GPL-3.0-or-later
"""The API's client for asyncio programs. It has the methods of the blocking one, to be awaited."""

from __future__ import annotations

import asyncio
import os
import uuid
from collections.abc import AsyncIterator, Callable
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

import grpc

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.databases import Record
from ctdbpy.admin.commands.reasons import Event
from ctdbpy.admin.commands.table import is_change
from ctdbpy.admin.remote import services
from ctdbpy.admin.remote.blocking import credentials_for
from ctdbpy.admin.remote.channels import (
    CHANGE_ATTEMPTS,
    CHANNEL_OPTIONS,
    READY_TIMEOUT_S,
    auth_metadata,
    grpc_target,
    start_position,
    tls_settings,
    to_api_error,
    unreachable_error,
)
from ctdbpy.admin.remote.credentials import Credentials
from ctdbpy.admin.remote.messages import (
    PACKAGE,
    PATHS,
    answer_type,
    decode_answer,
    encode_request,
    message_class,
    new_message,
)
from ctdbpy.client.nodes import Cluster
from ctdbpy.wire.records import RecordHeader

P = ParamSpec("P")
R = TypeVar("R", bound=Answer)


class AsyncClient(services.Waiting):
    """The API of one cluster.

        async with AsyncClient("nas1", "nas2") as client:
            print((await client.cluster.status()).verdict.text)

    The arguments are those of `blocking.Client`.
    """

    def __init__(
        self,
        *hosts: str,
        credentials: str | os.PathLike[str] | Credentials | None = None,
        timeout_s: float = 30.0,
        limit_s: float = 300.0,
    ) -> None:
        assert hosts, "give at least one host"
        self.timeout_s = timeout_s
        self.limit_s = limit_s
        self._hosts = hosts
        self._credentials = credentials_for(hosts, credentials)
        self._metadata = auth_metadata(self._credentials)
        #: By host. They stay open, because other calls may still use them.
        self._channels: dict[int, grpc.aio.Channel] = {}
        self._at = 0
        self.cluster = services.ClusterService[services.Waiting](self)
        self.nodes = services.NodesService[services.Waiting](self)
        self.addresses = services.AddressesService[services.Waiting](self)
        self.databases = services.DatabasesService[services.Waiting](self)
        self.fences = services.FencesService[services.Waiting](self)
        self.scripts = services.ScriptsService[services.Waiting](self)
        self.configuration = services.ConfigurationService[services.Waiting](self)

    async def close(self) -> None:
        """Close the connection."""
        while self._channels:
            await self._channels.popitem()[1].close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def call(
        self, command: Callable[Concatenate[Cluster, P], R], *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Send a command and return its answer. Raises ApiError.

        A question goes to the next host if one cannot be reached. An order goes to the first host that
        answers. If the connection is lost then, only that host is asked again: it acts once for each request.
        """
        assert not args, "arguments have names"
        request = encode_request(command, kwargs, str(uuid.uuid4()) if is_change(command) else "")
        is_order = is_change(command)
        at = await self._find_server()
        tries = CHANGE_ATTEMPTS if is_order else len(self._hosts)
        limit_s = self.limit_s if is_order else self.timeout_s
        while True:
            method = self._connected(at).unary_unary(
                PATHS[command],
                request_serializer=type(request).SerializeToString,
                response_deserializer=message_class(answer_type(command).__name__).FromString,
            )
            try:
                message = await method(request, timeout=limit_s, metadata=self._metadata)
            except grpc.RpcError as error:
                tries -= 1
                if error.code() is not grpc.StatusCode.UNAVAILABLE or not tries:
                    raise to_api_error(error, self._hosts[at]) from None
                if not is_order:
                    self._leave(at)
                    at = await self._find_server()
                elif not await self._is_there(at):
                    raise to_api_error(error, self._hosts[at]) from None
            else:
                return decode_answer(answer_type(command), message)  # type: ignore[return-value]

    async def events(self, after: str | None = None, *, only_new: bool = False) -> AsyncIterator[Event]:
        """All events that are kept, then new ones as they happen, without end.

        after: The `position` of the last event that the caller has got. If a node is lost, the stream goes
        on at the next host; no event is missing or comes twice. Raises ApiError.
        """
        position, misses = after or "", 0
        while True:
            at = self._at
            facts = {"after": position, "only_new": only_new and not position}
            try:
                await self._await_server(at)
                stream = self._stream(at, "Events/Watch", "EventsWatchRequest", facts, "Event")
                position = start_position(await anext(stream)) or position
                async for message in stream:
                    event = decode_answer(Event, message)
                    position, misses = event.position or "", 0
                    yield event
            except TimeoutError:
                misses += 1
                if misses >= len(self._hosts) and not position:
                    raise unreachable_error(self._hosts) from None
                self._leave(at)
            except grpc.RpcError as error:
                if error.code() is not grpc.StatusCode.UNAVAILABLE:
                    raise to_api_error(error, self._hosts[at]) from None
                self._leave(at)

    async def traverse(self, database: str) -> AsyncIterator[Record]:
        """All records of a database in the whole cluster. Raises ApiError."""
        async for message in self._traverse(database, with_headers=False):
            for record in message.records:
                yield Record(record.key, record.value)

    async def traverse_with_headers(self, database: str) -> AsyncIterator[tuple[Record, RecordHeader]]:
        """As `traverse`, with the owner and the sequence number of each record."""
        async for message in self._traverse(database, with_headers=True):
            for record, header in zip(message.records, message.headers, strict=True):
                yield (
                    Record(record.key, record.value),
                    RecordHeader(header.rsn, header.dmaster, 0, header.flags),
                )

    async def _traverse(self, database: str, *, with_headers: bool) -> AsyncIterator[Any]:
        facts = {"database": database, "with_headers": with_headers}
        at = await self._find_server()
        try:
            stream = self._stream(at, "Databases/Traverse", "DatabasesTraverseRequest", facts, "Records")
            await anext(stream)
            async for message in stream:
                yield message
        except grpc.RpcError as error:
            raise to_api_error(error, self._hosts[at]) from None

    async def _await_server(self, at: int) -> None:
        """Wait until the host answers. Raises TimeoutError if it does not in time."""
        async with asyncio.timeout(READY_TIMEOUT_S):
            await self._connected(at).channel_ready()

    async def _is_there(self, at: int) -> bool:
        """Whether the host answers again."""
        try:
            await self._await_server(at)
        except TimeoutError:
            return False
        return True

    async def _find_server(self) -> int:
        """The next host that answers. A host without power would use up a call's time. Raises ApiError."""
        first, count = self._at, len(self._hosts)
        for step in range(count):
            at = (first + step) % count
            if count == 1 or await self._is_there(at):
                self._at = at
                return at
        raise unreachable_error(self._hosts)

    async def _stream(
        self, at: int, method: str, request: str, facts: dict[str, Any], answer: str
    ) -> AsyncIterator[Any]:
        message = new_message(request, **facts)
        stream = self._connected(at).unary_stream(
            f"/{PACKAGE}.{method}",
            request_serializer=type(message).SerializeToString,
            response_deserializer=message_class(answer).FromString,
        )(message, metadata=self._metadata)
        try:
            # First the metadata, then the messages.
            yield await stream.initial_metadata()
            async for each in stream:
                yield each
        finally:
            stream.cancel()

    def _connected(self, at: int) -> grpc.aio.Channel:
        if at not in self._channels:
            address = grpc_target(self._hosts[at])
            if self._credentials is None:
                self._channels[at] = grpc.aio.insecure_channel(address, CHANNEL_OPTIONS)
            else:
                encrypted, options = tls_settings(self._credentials)
                self._channels[at] = grpc.aio.secure_channel(address, encrypted, options)
        return self._channels[at]

    def _leave(self, at: int) -> None:
        """The next call goes to the next host, unless another call has moved on already."""
        if self._at == at:
            self._at = (self._at + 1) % len(self._hosts)
