# SPDX-License-Identifier: GPL-3.0-or-later
"""The gRPC handlers: each authorizes the caller, runs a command, and writes changes to the audit log."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import grpc
from google.protobuf.message import DecodeError, Message

from ctdbpy.admin.access.grants import DATABASE
from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.table import COMMANDS, Command, Role, is_change, method_name
from ctdbpy.admin.remote.messages import (
    PACKAGE,
    REQUEST_ID,
    facts_of,
    message_class,
    message_of,
    request_class,
)
from ctdbpy.admin.remote.targets import POSITION
from ctdbpy.api.authorization import Caller, Callers, need
from ctdbpy.api.changes.streams import Streams
from ctdbpy.api.grpc.errors import fail
from ctdbpy.api.grpc.traverse import traverse
from ctdbpy.api.idempotency import Once
from ctdbpy.api.operations import Operations, question_of
from ctdbpy.errors import ClientError, CtdbpyError
from ctdbpy.wire.records import db_id_of

log = logging.getLogger("ctdbpy.api")
audit = logging.getLogger("ctdbpy.api.audit")

_SHOWN_MAX: Final = 200
_REASON_MAX: Final = 500
#: Longer requests are not cached.
_KEPT_BYTES_MAX: Final = 4096


Handler = Callable[[Any, Any], Awaitable[bytes]]


@dataclass(frozen=True, slots=True)
class _Answered:
    """A method's last query. While its answer is cached, an identical request skips serialization."""

    request: bytes
    question: object
    answer: Answer
    packed: bytes


class Methods:
    """The handlers of our own services. `journal` is the file that makes requests idempotent."""

    def __init__(self, socket: str, operations: Operations, callers: Callers, orders: Path) -> None:
        self._socket = socket
        self._operations = operations
        self._callers = callers
        self._once = Once(orders)
        self._changes = Streams(socket)
        self._last: dict[Command, _Answered] = {}

    def handlers(self) -> list[grpc.GenericRpcHandler]:
        """The handlers of all services."""
        services: dict[str, dict[str, grpc.RpcMethodHandler[Any, Any]]] = {
            service: {
                method_name(command): grpc.unary_unary_rpc_method_handler(
                    self._method(service, command, role)
                )
                for command, role in commands.items()
            }
            for service, commands in COMMANDS.items()
        }
        services["Events"]["Watch"] = _stream(self._watch, "EventsWatchRequest")
        services["Databases"]["Traverse"] = _stream(self._traverse, "DatabasesTraverseRequest")
        services["Changes"] = {"Follow": _stream(self._follow, "ChangesFollowRequest")}
        return [
            grpc.method_handlers_generic_handler(f"{PACKAGE}.{service}", methods)
            for service, methods in services.items()
        ]

    async def finish(self, limit_s: float) -> None:
        """Wait until running changes have finished, or the timeout expires."""
        await self._once.finish(limit_s)

    # -- commands -------------------------------------------------------------------------------------

    def _method(self, service: str, command: Command, role: Role) -> Handler:
        what = f"{service}.{method_name(command)}"
        kind = request_class(command)

        async def answer(packed: bytes, context: Any) -> bytes:
            try:
                caller = await self._caller(context, role, what)
                last = self._last.get(command)
                if last and last.request == packed and self._operations.shares(last.question, last.answer):
                    return last.packed
                request = _unpack(kind, packed)
                facts = facts_of(command, request)
                _keep_out(facts)
                if is_change(command):
                    return await self._change(caller, what, command, facts, request)
                found = await self._operations.run(command, **facts)
                if role is not Role.VIEW:
                    return message_of(found).SerializeToString()
                return self._pack(command, packed, question_of(command, (), facts), found)
            except Exception as error:
                if not isinstance(error, CtdbpyError | ValueError):
                    log.exception("%s has failed", what)
                await fail(context, error)
                raise

        return answer

    async def _caller(self, context: Any, role: Role, what: str) -> Caller:
        caller = await self._callers.identify(context.peer(), context.invocation_metadata)
        if caller.role < role:
            audit.info(
                "%s (%s) at %s: %s: refused", caller.name, caller.role.name.lower(), caller.address, what
            )
            need(caller, role, what)
        return caller

    async def _change(
        self, caller: Caller, what: str, command: Command, facts: Mapping[str, Any], request: Message
    ) -> bytes:
        order = f"{caller.name} ({caller.role.name.lower()}) at {caller.address}: {what} {_told(facts)}"

        async def act() -> bytes:
            audit.info("%s: begins", order)
            try:
                done = await self._operations.run(command, **facts)
            except Exception as error:
                audit.info("%s: %s", order, _line_of(error))
                raise
            audit.info("%s: %s", order, _line_of(getattr(done, "done", "done")))
            return message_of(done).SerializeToString()

        request_id = getattr(request, REQUEST_ID)
        content = what.encode() + request.SerializeToString(deterministic=True)
        return await self._once.act(caller.name, request_id, content, act)

    def _pack(self, command: Command, request: bytes, question: object, answer: Answer) -> bytes:
        last = self._last.get(command)
        if last is None or last.answer is not answer:
            last = _Answered(request, question, answer, message_of(answer).SerializeToString())
            if len(request) <= _KEPT_BYTES_MAX:
                self._last[command] = last
        return last.packed

    # -- streams --------------------------------------------------------------------------------------

    async def _watch(self, request: Any, context: Any) -> AsyncIterator[bytes]:
        try:
            await self._caller(context, Role.VIEW, "Events.Watch")
            history = self._operations.history
            begin = await history.begin(request.after, only_new=request.only_new)
            # This lets the client resume on another node even before its first event.
            await context.send_initial_metadata(((POSITION, begin),))
            async for event in history.events(begin):
                # A caller whose grant has expired or was revoked gets no further event.
                await self._caller(context, Role.VIEW, "Events.Watch")
                yield message_of(event).SerializeToString()
        except CtdbpyError as error:
            await fail(context, error)

    async def _follow(self, request: Any, context: Any) -> None:
        try:
            await self._caller(context, Role.VIEW, "Changes.Follow")
            async with aclosing(self._changes.follow(request.path)) as notices:
                async for notice in notices:
                    await context.write(notice)
                    await self._caller(context, Role.VIEW, "Changes.Follow")
        except (CtdbpyError, ValueError) as error:
            await fail(context, error)

    async def _traverse(self, request: Any, context: Any) -> None:
        try:
            caller = await self._caller(context, Role.ADMINISTER, "Databases.Traverse")
            _keep_out({"database": request.database})
            audit.info("%s at %s: Databases.Traverse %.200r", caller.name, caller.address, request.database)
            walk = traverse(self._socket, request.database, with_headers=request.with_headers)
            async with aclosing(walk) as parts:
                async for part in parts:
                    await context.write(part)
                    await self._caller(context, Role.ADMINISTER, "Databases.Traverse")
        except CtdbpyError as error:
            await fail(context, error)


def _stream(method: Any, request: str) -> grpc.RpcMethodHandler[Any, Any]:
    return grpc.unary_stream_rpc_method_handler(
        method, request_deserializer=message_class(request).FromString
    )


def _unpack(kind: type[Message], packed: bytes) -> Message:
    try:
        return kind.FromString(packed)
    except DecodeError:
        raise ValueError(f"cannot read the request: it is no {kind.DESCRIPTOR.name}") from None


def _keep_out(facts: Mapping[str, Any]) -> None:
    """Reject access to the API's own database: not even administrators may read the CA key remotely."""
    name = str(facts.get("database", ""))
    try:
        number = int(name, 16) if name.startswith("0x") else None
    except ValueError:
        return
    if name == DATABASE or number == db_id_of(DATABASE):
        raise ClientError(f"cannot use '{DATABASE}' over the API: use 'ctdbctl api' on a node")


def _told(facts: Mapping[str, Any]) -> str:
    """The arguments for the log, without records and cluster files: both may hold passwords."""
    hidden = ("records", "expected", "text")
    words = (
        f"{name}={value!r}"
        for name, value in facts.items()
        if name not in hidden and not isinstance(value, bytes)
    )
    return " ".join(words)[:_SHOWN_MAX]


def _line_of(text: object) -> str:
    """Join multi-line text, such as script output, into one log line."""
    return " ".join(str(text).split())[:_REASON_MAX]
