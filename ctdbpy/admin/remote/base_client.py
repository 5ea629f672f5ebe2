# SPDX-License-Identifier: GPL-3.0-or-later
"""The logic of both API clients: channels, retries, and failover between hosts.

It is written once, as coroutines. The asyncio client awaits them. In the blocking client each gRPC call
blocks, so the coroutines never suspend and need no event loop.
"""

from __future__ import annotations

import os
import uuid
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Any, ClassVar, Final, cast

import grpc

from ctdbpy.admin.commands import drains
from ctdbpy.admin.commands.access import access
from ctdbpy.admin.commands.answers import Done
from ctdbpy.admin.commands.databases import Record
from ctdbpy.admin.commands.definition import Command
from ctdbpy.admin.commands.forwarded import forwarded
from ctdbpy.admin.commands.handles import handle_support
from ctdbpy.admin.commands.reasons import Event, events
from ctdbpy.admin.commands.table import is_change
from ctdbpy.admin.remote import channels, messages
from ctdbpy.admin.remote.credentials import Credentials, credentials_for
from ctdbpy.admin.remote.services import Services
from ctdbpy.admin.remote.stubs import C
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.wire.maintenance import CLIENTS_TIMEOUT_MAX_S, CLIENTS_TIMEOUT_S
from ctdbpy.wire.records import RecordHeader

_NO_ANSWER: Final = (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE)


class BaseClient(Services[C], ABC):
    """Subclasses supply the flavour of gRPC, and the way to wait for it."""

    #: `grpc` or `grpc.aio`.
    _grpc: ClassVar[Any]

    def __init__(
        self,
        *hosts: str,
        credentials: str | os.PathLike[str] | Credentials | None = None,
        timeout_s: float = 30.0,
        limit_s: float = 300.0,
    ) -> None:
        """Create a client. It connects on first use.

        Args:
            hosts: One or more nodes, as `HOST`, `HOST:PORT` or `unix:PATH`, in failover order.
            credentials: The file from `ctdbctl api grant`. See `Credentials.read` for the default.
            timeout_s: The timeout of a query.
            limit_s: The timeout of a change.
        """
        assert hosts, "give at least one host"
        super().__init__(cast(Any, self))
        self.timeout_s = timeout_s
        self.limit_s = limit_s
        self._hosts = hosts
        self._credentials = credentials_for(hosts, credentials)
        self._metadata = channels.auth_metadata(self._credentials)
        #: By host index. They stay open after a failover, because concurrent calls may still use them.
        self._channels: dict[int, Any] = {}
        self._current = 0

    @abstractmethod
    async def _wait(self, result: Any) -> Any:
        """Resolve the return value of a gRPC function."""

    @abstractmethod
    async def _read(self, stream: Any) -> Any:
        """Return the next message of a stream, or None at its end."""

    async def _close(self) -> None:
        while self._channels:
            await self._wait(self._channels.popitem()[1].close())

    async def _call(self, command: Command, args: Sequence[object], kwargs: Mapping[str, object]) -> Any:
        """A query fails over. A change is retried only on the same host, which knows its request id."""
        assert not args, "commands take only keyword arguments"
        is_query = not is_change(command)
        request = messages.encode_request(command, kwargs, "" if is_query else str(uuid.uuid4()))
        answer_type = messages.answer_type(command)
        attempts = len(self._hosts) if is_query else channels.CHANGE_ATTEMPTS
        timeout_s = self.timeout_s if is_query else self.limit_s
        is_drain = "clients_limit_s" in request.DESCRIPTOR.fields_by_name
        if is_drain:
            timeout_s += min(
                float(str(kwargs.get("clients_limit_s", CLIENTS_TIMEOUT_S))), CLIENTS_TIMEOUT_MAX_S
            )
        index = await self._find_host()
        if not is_query and "node" in request.DESCRIPTOR.fields_by_name and kwargs.get("node") is None:
            await self._require_first_live_host(index)
        if kwargs.get("dry_run") and answer_type is Done:
            # An older server would ignore `dry_run`, and make the change. It also lacks `share access`.
            await self._require_method(index, access, "make a dry run")
        if kwargs.get("give_up"):
            await self._require_method(index, forwarded, "drain without cutting clients off")
        if kwargs.get("replace") is False:
            await self._require_method(index, handle_support, "add without replacing")
        if command is events and kwargs.get("text"):
            await self._require_method(index, handle_support, "search the events")
        while True:
            method = self._channel(index).unary_unary(
                messages.PATHS[command],
                type(request).SerializeToString,
                messages.message_class(answer_type.__name__).FromString,
            )
            try:
                reply = await self._wait(method(request, timeout=timeout_s, metadata=self._metadata))
                return messages.decode_answer(answer_type, reply)
            except grpc.RpcError as error:
                if is_drain and error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                    # The same request id makes the server wait for the drain that runs.
                    timeout_s = await self._drain_left_s(kwargs.get("node"))
                    if timeout_s > 0:
                        continue
                attempts -= 1
                may_retry = attempts > 0 and error.code() is grpc.StatusCode.UNAVAILABLE
                if is_query and attempts > 0 and error.code() in _NO_ANSWER:
                    self._fail_over(index)
                    index = await self._find_host()
                elif not (may_retry and await self._is_ready(index)):
                    raise channels.to_api_error(error, self._hosts[index]) from None

    async def _drain_left_s(self, node: object) -> float:
        """How much longer a drain may take, since an administrator may have extended it."""
        with suppress(ClientError):  # An older release has no such list.
            for each in (await self._call(drains.list_, (), {})).drains:
                if node in (None, each.node) and each.step == "stopping":
                    return self.limit_s
                if node in (None, each.node) and each.deadline_at:
                    left = datetime.fromisoformat(each.deadline_at) - datetime.now(UTC)
                    return left.total_seconds() + self.limit_s
        return 0.0

    async def _require_method(self, index: int, query: Command, what: str) -> None:
        """A server ignores fields that it does not know. A query of the same release shows that it does."""
        method = self._channel(index).unary_unary(messages.PATHS[query])
        try:
            await self._wait(method(b"", timeout=self.timeout_s, metadata=self._metadata))
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                raise ClientError(f"cannot {what}: {self._hosts[index]} runs an older release") from None
            if error.code() is not grpc.StatusCode.INVALID_ARGUMENT:
                raise channels.to_api_error(error, self._hosts[index]) from None

    async def _events(self, after: str | None, only_new: bool) -> AsyncGenerator[Event, None]:
        position = after or ""
        while True:
            try:
                index = await self._find_host()
                if not await self._is_ready(index):
                    raise channels.unreachable_error(self._hosts)
            except channels.ApiError:
                # A stream that has begun waits for a host to return.
                if not position:
                    raise
                continue
            arguments = {"after": position, "only_new": only_new and not position}
            try:
                with self._stream(index, "Events", "Watch", arguments, "Event") as stream:
                    metadata = await self._wait(stream.initial_metadata())
                    position = channels.start_position(metadata) or position
                    while (message := await self._read(stream)) is not None:
                        event = messages.decode_answer(Event, message)
                        position = event.position or ""
                        yield event
            except grpc.RpcError as error:
                if error.code() is not grpc.StatusCode.UNAVAILABLE:
                    raise channels.to_api_error(error, self._hosts[index]) from None
                self._fail_over(index)

    async def _traverse(self, database: str, *, with_headers: bool) -> AsyncGenerator[Any, None]:
        index = await self._find_host()
        arguments = {"database": database, "with_headers": with_headers}
        try:
            with self._stream(index, "Databases", "Traverse", arguments, "Records") as stream:
                while (batch := await self._read(stream)) is not None:
                    records = (Record(each.key, each.value) for each in batch.records)
                    headers = (RecordHeader(each.rsn, each.dmaster, 0, each.flags) for each in batch.headers)
                    for item in zip(records, headers, strict=True) if with_headers else records:
                        yield item
        except grpc.RpcError as error:
            raise channels.to_api_error(error, self._hosts[index]) from None

    @contextmanager
    def _stream(
        self, index: int, service: str, method: str, arguments: Mapping[str, object], reply: str
    ) -> Iterator[Any]:
        request = messages.new_message(f"{service}{method}Request", **arguments)
        stream = self._channel(index).unary_stream(
            f"/{messages.PACKAGE}.{service}/{method}",
            type(request).SerializeToString,
            messages.message_class(reply).FromString,
        )(request, metadata=self._metadata)
        try:
            yield stream
        finally:
            stream.cancel()

    async def _find_host(self) -> int:
        """Choose the first host that has a quorum, or else the first live one. Raises ApiError.

        The probe keeps a dead host from using up a call's timeout.
        """
        first, count = self._current, len(self._hosts)
        live = []
        for step in range(count):
            index = (first + step) % count
            has_quorum = count == 1 or await self._probe(index, channels.QUORUM_SERVICE)
            if has_quorum:
                self._current = index
                return index
            if has_quorum is not None:
                live.append(index)
        if not live:
            raise channels.unreachable_error(self._hosts)
        self._current = live[0]
        return live[0]

    async def _require_first_live_host(self, chosen: int) -> None:
        """A change without a node acts on the host that gets it. It must not hit a sound one by surprise."""
        for index in range(chosen):
            if await self._probe(index, channels.QUORUM_SERVICE) is False:
                raise InvalidArgument(
                    f"cannot tell which node is meant: {self._hosts[index]} has no quorum, so "
                    f"{self._hosts[chosen]} would act on itself; name the node"
                )

    async def _is_ready(self, index: int) -> bool:
        return await self._probe(index, "") is not None

    async def _probe(self, index: int, service: str) -> bool | None:
        """Whether a service is healthy. None if the host does not answer."""
        request = messages.new_message("grpc.health.v1.HealthCheckRequest", service=service)
        check = self._channel(index).unary_unary(
            "/grpc.health.v1.Health/Check",
            type(request).SerializeToString,
            messages.message_class("grpc.health.v1.HealthCheckResponse").FromString,
        )
        try:
            reply = await self._wait(check(request, timeout=channels.READY_TIMEOUT_S, wait_for_ready=True))
        except grpc.RpcError as error:
            # Any other status comes from a live server, such as an older one that lacks this service.
            return None if error.code() in _NO_ANSWER else True
        return bool(reply.status == reply.SERVING)

    def _fail_over(self, failed: int) -> None:
        """Switch to the next host, unless a concurrent call has already done so."""
        if self._current == failed:
            self._current = (failed + 1) % len(self._hosts)

    def _channel(self, index: int) -> Any:
        if index not in self._channels:
            target = channels.grpc_target(self._hosts[index])
            self._channels[index] = (
                self._grpc.insecure_channel(target, channels.CHANNEL_OPTIONS)
                if self._credentials is None
                else self._grpc.secure_channel(target, *channels.tls_settings(self._credentials))
            )
        return self._channels[index]
