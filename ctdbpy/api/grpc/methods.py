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
from google.protobuf.message import Message

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.definition import Command, Role, loggable
from ctdbpy.admin.commands.nodes import confirm_off
from ctdbpy.admin.commands.table import COMMANDS, is_change, method_name
from ctdbpy.admin.remote import messages
from ctdbpy.admin.remote.channels import POSITION_KEY
from ctdbpy.api.audit import audit
from ctdbpy.api.authorization import Authenticator, Caller
from ctdbpy.api.changes.streams import ChangeStreams
from ctdbpy.api.command_runner import CALLER, CommandRunner, cache_key
from ctdbpy.api.grpc.errors import abort_call
from ctdbpy.api.grpc.requests import read_request, unpack_request
from ctdbpy.api.grpc.traverse import traverse
from ctdbpy.api.idempotency import Deduplicator
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, CtdbpyError, InvalidArgument
from ctdbpy.servers.api.api_database import DATABASE
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.records import db_id_of

log = logging.getLogger("ctdbpy.api")

#: For each argument, so that a long one cannot push the others out of the audit log.
_LOGGED_ARGUMENT_MAX: Final = 200
_REASON_MAX: Final = 500
_NO_NODE: Final = "the request has no node, which means node 0"
#: Longer requests are not cached.
_CACHED_BYTES_MAX: Final = 4096


Handler = Callable[[Any, Any], Awaitable[bytes]]


@dataclass(frozen=True, slots=True)
class _CachedReply:
    """A method's last query. While its answer is cached, an identical request skips serialization."""

    request: bytes
    key: object
    answer: Answer
    packed: bytes


class Methods:
    """The handlers of our own services. `journal` is the file that makes requests idempotent."""

    def __init__(
        self, socket: str, runner: CommandRunner, authenticator: Authenticator, journal: Path
    ) -> None:
        self._socket = socket
        self._runner = runner
        self._authenticator = authenticator
        self._deduplicator = Deduplicator(journal)
        self._changes = ChangeStreams(socket)
        self._last_replies: dict[Command, _CachedReply] = {}

    def handlers(self) -> list[grpc.GenericRpcHandler]:
        """The handlers of all services.

        They are registered as if clients streamed their requests, which looks the same on the wire. So gRPC
        calls them before it receives the request, and they can refuse a caller without buffering it.
        """
        services: dict[str, dict[str, grpc.RpcMethodHandler[Any, Any]]] = {
            service: {
                method_name(command): grpc.stream_unary_rpc_method_handler(
                    self._make_handler(service, command, role)
                )
                for command, role in commands.items()
            }
            for service, commands in COMMANDS.items()
        }
        services["Events"]["Watch"] = _stream(self._watch)
        services["Databases"]["Traverse"] = _stream(self._traverse)
        services["Changes"] = {"Follow": _stream(self._follow)}
        return [
            grpc.method_handlers_generic_handler(f"{messages.PACKAGE}.{service}", methods)
            for service, methods in services.items()
        ]

    async def finish(self, timeout_s: float) -> None:
        """Wait until running changes have finished, or the timeout expires."""
        await self._deduplicator.finish(timeout_s)

    # -- commands -------------------------------------------------------------------------------------

    def _make_handler(self, service: str, command: Command, role: Role) -> Handler:
        rpc_name = f"{service}.{method_name(command)}"
        kind = messages.request_class(command)

        async def answer(_requests: object, context: Any) -> bytes:
            try:
                caller = await self._authorize(context, role, rpc_name)
                packed = await read_request(context)
                last = self._last_replies.get(command)
                if last and last.request == packed and self._runner.is_cached(last.key, last.answer):
                    return last.packed
                request = unpack_request(kind, packed)
                arguments = messages.decode_arguments(command, request)
                self._reject_api_database(caller, rpc_name, arguments.get("database", ""))
                if messages.lacks_node(command, request):
                    context.set_trailing_metadata((("ctdbpy-warning", _NO_NODE),))
                if is_change(command):
                    return await self._run_change(caller, rpc_name, command, arguments, request)
                result = await self._runner.run(command, **arguments)
                if role is not Role.VIEW:
                    return messages.encode_answer(result).SerializeToString()
                return self._pack(command, packed, cache_key(command, (), arguments), result)
            except Exception as error:
                if not isinstance(error, CtdbpyError | ValueError):
                    log.exception("%s has failed", rpc_name)
                await abort_call(context, error)
                raise

        return answer

    async def _authorize(self, context: Any, role: Role, rpc_name: str) -> Caller:
        return await self._authenticator.authorize(
            context.peer(), context.invocation_metadata, role, rpc_name
        )

    def _reject_api_database(self, caller: Caller, rpc_name: str, name: str) -> None:
        """Reject the API's own database: not even administrators may read the CA key remotely."""
        if _is_api_database(name):
            self._authenticator.refusals.add(f"{caller}: {rpc_name} '{DATABASE}': refused")
            raise ClientError(f"cannot use '{DATABASE}' over the API: use 'ctdbctl api' on a node")

    async def _run_change(
        self, caller: Caller, rpc_name: str, command: Command, arguments: Mapping[str, Any], request: Message
    ) -> bytes:
        audit_prefix = f"{caller}: {rpc_name} {_format_arguments(command, arguments)}"
        if messages.lacks_node(command, request):
            audit_prefix += f" ({_NO_NODE})"

        async def act() -> bytes:
            CALLER.set(caller)
            audit.info("%s: begins", audit_prefix)
            try:
                if command is confirm_off and messages.lacks_node(command, request):
                    await self._runner.run_uncached(_check_only_node_0_can_be_meant)
                done = await self._runner.run(command, **arguments)
            except Exception as error:
                audit.info("%s: %s", audit_prefix, _one_line(error))
                raise
            audit.info("%s: %s", audit_prefix, _one_line(getattr(done, "done", "done")))
            return messages.encode_answer(done).SerializeToString()

        request_id = getattr(request, messages.REQUEST_ID)
        for name in arguments.keys() & {"password", "passphrase"}:
            request.ClearField(name)  # The journal stores a fast hash of the content.
        content = rpc_name.encode() + request.SerializeToString(deterministic=True)
        return await self._deduplicator.run_once(caller.name, request_id, content, act)

    def _pack(self, command: Command, request: bytes, key: object, answer: Answer) -> bytes:
        last = self._last_replies.get(command)
        if last is None or last.answer is not answer:
            last = _CachedReply(request, key, answer, messages.encode_answer(answer).SerializeToString())
            if len(request) <= _CACHED_BYTES_MAX:
                self._last_replies[command] = last
        return last.packed

    # -- streams --------------------------------------------------------------------------------------

    async def _watch(self, _requests: object, context: Any) -> AsyncIterator[bytes]:
        try:
            await self._authorize(context, Role.VIEW, "Events.Watch")
            request = await _receive(context, "EventsWatchRequest")
            history = self._runner.history
            begin = await history.start_position(request.after, only_new=request.only_new)
            # This lets the client resume on another node even before its first event.
            await context.send_initial_metadata(((POSITION_KEY, begin),))
            async for event in history.events(begin):
                # A caller whose login has expired or was revoked gets no further event.
                await self._authorize(context, Role.VIEW, "Events.Watch")
                yield messages.encode_answer(event).SerializeToString()
        except (CtdbpyError, ValueError) as error:
            await abort_call(context, error)

    async def _follow(self, _requests: object, context: Any) -> None:
        try:
            await self._authorize(context, Role.VIEW, "Changes.Follow")
            request = await _receive(context, "ChangesFollowRequest")
            async with aclosing(self._changes.follow(request.path)) as notices:
                async for notice in notices:
                    await context.write(notice)
                    await self._authorize(context, Role.VIEW, "Changes.Follow")
        except (CtdbpyError, ValueError) as error:
            await abort_call(context, error)

    async def _traverse(self, _requests: object, context: Any) -> None:
        try:
            caller = await self._authorize(context, Role.ADMINISTER, "Databases.Traverse")
            request = await _receive(context, "DatabasesTraverseRequest")
            self._reject_api_database(caller, "Databases.Traverse", request.database)
            audit.info("%s at %s: Databases.Traverse %.200r", caller.name, caller.address, request.database)
            walk = traverse(self._socket, request.database, with_headers=request.with_headers)
            async with aclosing(walk) as parts:
                async for part in parts:
                    await context.write(part)
                    await self._authorize(context, Role.ADMINISTER, "Databases.Traverse")
        except (CtdbpyError, ValueError) as error:
            await abort_call(context, error)


def _check_only_node_0_can_be_meant(cluster: Cluster) -> None:
    """An old client's 0 looks like a forgotten node. A wrong guess would skip the fence of a running node."""
    lost = [
        each.pnn
        for each in cluster.nodes()
        if each.flags & NodeFlag.DISCONNECTED and not each.flags & NodeFlag.DELETED
    ]
    if lost != [0]:
        raise InvalidArgument(
            "cannot use the request: 'node' is missing, which means node 0 only if that node alone is lost; "
            "set it, or run 'ctdbctl node confirm-off' on a node"
        )


def _stream(method: Any) -> grpc.RpcMethodHandler[Any, Any]:
    return grpc.stream_stream_rpc_method_handler(method)


async def _receive(context: Any, message: str) -> Any:
    return unpack_request(messages.message_class(message), await read_request(context))


def _is_api_database(name: str) -> bool:
    try:
        return int(name, 16) == db_id_of(DATABASE) if name.startswith("0x") else name == DATABASE
    except ValueError:
        return False


def _format_arguments(command: Command, arguments: Mapping[str, Any]) -> str:
    """Format arguments for the audit log, without secrets and record data."""
    words = (
        f"{name}={value!r}"[:_LOGGED_ARGUMENT_MAX] for name, value in loggable(command, arguments).items()
    )
    return " ".join(words)


def _one_line(text: object) -> str:
    """Join multi-line text, such as script output, into one log line."""
    return " ".join(str(text).split())[:_REASON_MAX]
