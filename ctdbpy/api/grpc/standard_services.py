# SPDX-License-Identifier: GPL-3.0-or-later
"""gRPC's standard health and reflection services."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final

import grpc
from google.protobuf.message import Message

from ctdbpy.admin.commands.table import COMMANDS
from ctdbpy.admin.remote.channels import QUORUM_SERVICE
from ctdbpy.admin.remote.messages import PACKAGE, POOL, message_class, new_message
from ctdbpy.api.grpc.requests import unpack_request

_SERVING: Final = 1
_NOT_SERVING: Final = 2
_SERVICE_UNKNOWN: Final = 3
_NOT_FOUND: Final = 5
_POLL_S: Final = 1.0
#: These services need no credentials, and their requests hold only a name.
_REQUEST_BYTES_MAX: Final = 4096
_HEALTH_REQUEST: Final = "grpc.health.v1.HealthCheckRequest"
_REFLECTIONS: Final = ("grpc.reflection.v1", "grpc.reflection.v1alpha")

Probe = Callable[[], Awaitable[bool]]


def service_names() -> list[str]:
    """All services of this server."""
    own = [f"{PACKAGE}.{name}" for name in (*COMMANDS, "Changes")]
    return [*own, "grpc.health.v1.Health", *(f"{each}.ServerReflection" for each in _REFLECTIONS)]


# -- health -------------------------------------------------------------------------------------------


class _Health:
    """The server itself (service "") is always SERVING. Ours are SERVING while the daemon responds."""

    def __init__(self, has_daemon: Probe, has_quorum: Probe) -> None:
        self._has_daemon = has_daemon
        self._has_quorum = has_quorum

    async def check(self, packed: bytes, context: Any) -> Any:
        request = await _unpack(_HEALTH_REQUEST, packed, context)
        response = await self._status_of(request.service)
        if response.status == _SERVICE_UNKNOWN:
            await context.abort(grpc.StatusCode.NOT_FOUND, f"there is no service '{request.service}'")
        return response

    async def watch(self, packed: bytes, context: Any) -> AsyncIterator[Message]:
        request = await _unpack(_HEALTH_REQUEST, packed, context)
        last_sent = None
        while True:
            if (response := await self._status_of(request.service)) != last_sent:
                last_sent = response
                yield response
            await asyncio.sleep(_POLL_S)

    async def _status_of(self, service: str) -> Any:
        status = _SERVING
        if service == QUORUM_SERVICE:
            status = _SERVING if await self._has_quorum() else _NOT_SERVING
        elif service and service not in service_names():
            status = _SERVICE_UNKNOWN
        elif service.startswith(PACKAGE) and not await self._has_daemon():
            status = _NOT_SERVING
        return new_message("grpc.health.v1.HealthCheckResponse", status=status)


# -- reflection ---------------------------------------------------------------------------------------


def _reflect(package: str, request: Any) -> Any:
    name = f"{package}.ServerReflectionResponse"
    answer = new_message(name, valid_host=request.host, original_request=request)
    try:
        match request.WhichOneof("message_request"):
            case "list_services":
                for name in service_names():
                    answer.list_services_response.service.add(name=name)
            case "file_by_filename":
                file = POOL.FindFileByName(request.file_by_filename)
                answer.file_descriptor_response.file_descriptor_proto.append(file.serialized_pb)
            case "file_containing_symbol":
                file = _file_of(request.file_containing_symbol)
                answer.file_descriptor_response.file_descriptor_proto.append(file.serialized_pb)
            case _:
                raise KeyError("there are no extensions")
    except KeyError as error:
        answer.error_response.error_code = _NOT_FOUND
        answer.error_response.error_message = str(error.args[0])
    return answer


def _file_of(symbol: str) -> Any:
    """The file that defines a symbol. Raises KeyError."""
    service, _, method = symbol.rpartition(".")
    # Not every release of protobuf finds methods by itself.
    if service in service_names() and method in POOL.FindServiceByName(service).methods_by_name:
        symbol = service
    return POOL.FindFileContainingSymbol(symbol)


def standard_handlers(has_daemon: Probe, has_quorum: Probe) -> list[grpc.GenericRpcHandler]:
    """The handlers of both services."""
    response = message_class("grpc.health.v1.HealthCheckResponse")
    codecs: Any = {"response_serializer": response.SerializeToString}
    health = _Health(has_daemon, has_quorum)
    handlers = [
        grpc.method_handlers_generic_handler(
            "grpc.health.v1.Health",
            {
                "Check": grpc.unary_unary_rpc_method_handler(health.check, **codecs),
                "Watch": grpc.unary_stream_rpc_method_handler(health.watch, **codecs),
            },
        )
    ]
    return handlers + [_reflection(package) for package in _REFLECTIONS]


def _reflection(package: str) -> grpc.GenericRpcHandler:
    async def answer(requests: AsyncIterator[Any], context: Any) -> AsyncIterator[Message]:
        async for packed in requests:
            yield _reflect(package, await _unpack(f"{package}.ServerReflectionRequest", packed, context))

    method: grpc.RpcMethodHandler[Any, Any] = grpc.stream_stream_rpc_method_handler(
        answer,
        response_serializer=message_class(f"{package}.ServerReflectionResponse").SerializeToString,
    )
    return grpc.method_handlers_generic_handler(
        f"{package}.ServerReflection", {"ServerReflectionInfo": method}
    )


async def _unpack(message: str, packed: bytes, context: Any) -> Any:
    try:
        return unpack_request(message_class(message), packed, _REQUEST_BYTES_MAX)
    except ValueError as error:
        await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
