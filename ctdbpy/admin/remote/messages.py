# SPDX-License-Identifier: GPL-3.0-or-later
"""Converts between commands or answers and protobuf messages, by matching field names."""

from __future__ import annotations

import gzip
from collections.abc import Mapping
from dataclasses import fields
from functools import cache
from typing import Any, Final, TypeVar, get_args, get_origin, get_type_hints

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import Message

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.definition import REQUIRED, Command, parameters_of
from ctdbpy.admin.commands.table import COMMANDS, method_name
from ctdbpy.admin.remote.schema import SCHEMA
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.wire.text import valid_utf8

A = TypeVar("A", bound=Answer)

PACKAGE: Final = "ctdbpy.api.v1"
REQUEST_ID: Final = "request_id"
#: Released clients omit `node` from these requests if it is 0.
_IMPLICIT_NODE_ZERO: Final = ("AddressesMoveRequest", "FencesTestRequest", "NodesConfirmOffRequest")


def _load() -> descriptor_pool.DescriptorPool:
    pool = descriptor_pool.DescriptorPool()
    files = descriptor_pb2.FileDescriptorSet.FromString(gzip.decompress(bytes.fromhex(SCHEMA)))
    for file in files.file:
        pool.AddSerializedFile(file.SerializeToString())
    return pool


#: All services and messages.
POOL: Final = _load()

#: The gRPC method path of each command.
PATHS: Final[Mapping[Command, str]] = {
    command: f"/{PACKAGE}.{service}/{method_name(command)}"
    for service, commands in COMMANDS.items()
    for command in commands
}


@cache
def message_class(name: str) -> type[Message]:
    """The class of a message, by its full name, or by its name in our package."""
    descriptor = POOL.FindMessageTypeByName(name if "." in name else f"{PACKAGE}.{name}")
    if hasattr(message_factory, "GetMessageClass"):
        return message_factory.GetMessageClass(descriptor)
    # protobuf before 4.22, as in Debian 12 and 13.
    factory: Any = message_factory.MessageFactory(POOL)
    cls: type[Message] = factory.GetPrototype(descriptor)
    return cls


def new_message(name: str, **values: Any) -> Any:
    """Create a message. The result is untyped, because message classes are built at run time."""
    make: Any = message_class(name)
    return make(**values)


def request_class(command: Command) -> type[Message]:
    """The message with the arguments of a command."""
    service, _, method = PATHS[command][1:].partition("/")
    return message_class(POOL.FindServiceByName(service).methods_by_name[method].input_type.full_name)


@cache
def answer_type(command: Command) -> type[Answer]:
    """The return type of a command."""
    found: type[Answer] = get_type_hints(command)["return"]
    return found


# -- to messages --------------------------------------------------------------------------------------


def encode_request(command: Command, facts: Mapping[str, object], request_id: str = "") -> Message:
    """The request for a command with these arguments."""
    message = request_class(command)()
    try:
        _fill(message, facts)
    except ValueError as error:
        raise ClientError(f"cannot send this to the API: {error}") from None
    if lacks_node(command, message):
        raise InvalidArgument("cannot send this to the API: 'node' is missing")
    if request_id:
        setattr(message, REQUEST_ID, request_id)
    return message


def encode_answer(answer: Answer) -> Message:
    """An answer as a message."""
    message = message_class(type(answer).__name__)()
    _fill(message, _field_values(answer))
    return message


def _field_values(answer: Answer) -> dict[str, object]:
    return {field.name: _encodable(getattr(answer, field.name)) for field in fields(answer)}


def _encodable(value: object) -> object:
    """Escape bytes that are not UTF-8, because protobuf rejects them in strings."""
    match value:
        case str():
            return valid_utf8(value)
        case tuple() | list():
            return [_encodable(each) for each in value]
        case Mapping():
            return {_encodable(key): _encodable(each) for key, each in value.items()}
        case _:
            return value


def _fill(message: Message, values: Mapping[str, object]) -> None:
    for name, value in values.items():
        match value:
            case None:
                pass
            case Answer():
                part = getattr(message, name)
                part.SetInParent()
                _fill(part, _field_values(value))
            case tuple() | list():
                parts = getattr(message, name)
                for each in value:
                    if isinstance(each, Answer):
                        _fill(parts.add(), _field_values(each))
                    else:
                        parts.append(each)
            case Mapping():
                getattr(message, name).update(value)
            case _:
                setattr(message, name, value)


# -- from messages ------------------------------------------------------------------------------------


def decode_arguments(command: Command, request: Message) -> dict[str, Any]:
    """Extract the arguments that are set in a request. The others keep their defaults."""
    arguments = {
        name: _decode_value(kind, getattr(request, name))
        for name, kind in _field_types(command).items()
        if _is_set(request, name)
    }
    if lacks_node(command, request):
        if request.DESCRIPTOR.name not in _IMPLICIT_NODE_ZERO:
            raise InvalidArgument("cannot use the request: 'node' is missing")
        arguments["node"] = 0
    return arguments


def lacks_node(command: Command, request: Message) -> bool:
    """True if the command has no default for `node`, and the request does not set it."""
    return _needs_node(command) and not _is_set(request, "node")


@cache
def _needs_node(command: Command) -> bool:
    return any(each.name == "node" and each.default is REQUIRED for each in parameters_of(command))


def decode_answer(kind: type[A], message: Message) -> A:
    """The answer that a message carries."""
    hints: Mapping[str, Any] = _field_types(kind)  # type: ignore[arg-type]  # mypy takes `kind` for its instances
    values = {
        name: _decode_value(each, getattr(message, name)) if _is_set(message, name) else None
        for name, each in hints.items()
    }
    return kind(**values)


@cache
def _field_types(source: Command) -> dict[str, Any]:
    return {each.name: each.type for each in parameters_of(source)}


def _is_set(message: Message, name: str) -> bool:
    try:
        return message.HasField(name)
    except ValueError:
        # Repeated fields, and scalars without `optional`, always have a value.
        return True


def _decode_value(kind: Any, raw: Any) -> Any:
    if isinstance(kind, type) and issubclass(kind, Answer):
        return decode_answer(kind, raw)
    if get_origin(kind) is tuple:
        return tuple(_decode_value(get_args(kind)[0], each) for each in raw)
    if get_origin(kind) is not None:
        return dict(raw)
    return raw
