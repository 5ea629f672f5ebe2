# SPDX-License-Identifier: GPL-3.0-or-later
"""The protocol of the event daemon, which runs scripts for the daemon and for `ctdb event`.

It is separate from the CTDB protocol and has its own socket. A packet has a header of length, version and
reqid, then a command. There is no padding. Source: Samba's ctdb/event/event_protocol.c.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated, ClassVar, Final, Self

from ctdbpy.errors import ProtocolError
from ctdbpy.wire.buffers import Buffer, Reader, Writer, encode_text, unpack_numbers
from ctdbpy.wire.codecs import Structure
from ctdbpy.wire.fields import (
    Encoding,
    Fields,
    Int32,
)
from ctdbpy.wire.nodes import Timeval

#: Upstream defines version 1, but its programs send 0 and do not read the field.
VERSION: Final = 0
HEADER_SIZE: Final = 12

#: Our own limit. A status contains the output of all scripts, which is normally far from megabytes.
MAX_PACKET_SIZE: Final = 16 * 1024 * 1024

#: Flag of a run: if a script fails, run the next one anyway.
RUN_ALL: Final = 1
#: Flag of our own: a monitor event waits for the event that runs now, instead of being refused.
RUN_LATER: Final = 1 << 16

_HEADER: Final = struct.Struct("=III")


class Command(IntEnum):
    RUN = 1
    STATUS = 2
    SCRIPT = 3


class ScriptAction(IntEnum):
    DISABLE = 0
    ENABLE = 1


@dataclass(frozen=True, slots=True)
class RunRequest:
    """Run an event's scripts. `args` is one string, which is split at spaces.

    With a timeout of 0 no time is left: the scripts time out at once.
    """

    COMMAND: ClassVar[Command] = Command.RUN

    component: str
    event: str
    args: str | None = None
    timeout_s: int = 0
    flags: int = 0

    def write(self, writer: Writer) -> None:
        _write_text(writer, self.component, "component")
        _write_text(writer, self.event, "event")
        _write_text(writer, self.args, "args")
        writer.u32(self.timeout_s, "timeout").u32(self.flags, "flags")

    @classmethod
    def read(cls, reader: Reader) -> Self:
        component, event = _read_name(reader, "component"), _read_name(reader, "event")
        return cls(component, event, _read_text(reader, "args"), reader.u32("timeout"), reader.u32("flags"))


@dataclass(frozen=True, slots=True)
class StatusRequest(Fields):
    """Ask how the scripts of an event ended when it last ran."""

    COMMAND: ClassVar[Command] = Command.STATUS

    component: _Name
    event: _Name


@dataclass(frozen=True, slots=True)
class ScriptRequest:
    """Enable or disable a script."""

    COMMAND: ClassVar[Command] = Command.SCRIPT

    component: str
    script: str
    action: ScriptAction

    def write(self, writer: Writer) -> None:
        _write_text(writer, self.component, "component")
        _write_text(writer, self.script, "script")
        writer.u32(self.action, "action")

    @classmethod
    def read(cls, reader: Reader) -> Self:
        component, script = _read_name(reader, "component"), _read_name(reader, "script")
        action = reader.u32("action")
        if action not in list(ScriptAction):
            raise reader.error("action", f"{action} is neither 0 (disable) nor 1 (enable)")
        return cls(component, script, ScriptAction(action))


Request = RunRequest | StatusRequest | ScriptRequest


@dataclass(frozen=True, slots=True)
class ScriptStatus(Fields):
    """How a script ended. `result` is 0, its exit status, or an errno; negative if it could not be run."""

    SIZE_MIN: ClassVar[int] = 44

    name: _Name
    begin: Timeval
    end: Timeval
    result: Int32 = 0
    output: _OptionalText = None


@dataclass(frozen=True, slots=True)
class EventStatus(Structure):
    """How an event and each of its scripts ended."""

    summary: int
    scripts: tuple[ScriptStatus, ...] = ()

    def write(self, writer: Writer) -> None:
        writer.i32(self.summary, "summary").i32(len(self.scripts), "num")
        for script in self.scripts:
            script.write(writer)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        summary, number = reader.i32("summary"), reader.i32("num")
        reader.check_count(number, ScriptStatus.SIZE_MIN, "num")
        return cls(summary, tuple(ScriptStatus.read(reader) for _ in range(number)))


@dataclass(frozen=True, slots=True)
class Reply:
    """The answer to a request: 0 or an errno. Only a successful StatusRequest gets a status."""

    command: Command
    result: int = 0
    status: EventStatus | None = None


def encode_request(reqid: int, request: Request) -> bytes:
    writer = Writer(type(request).__name__).u32(request.COMMAND, "command")
    request.write(writer)
    return _with_header(reqid, writer)


def decode_request(data: Buffer) -> tuple[int, Request]:
    """Decode a whole packet: its reqid and the request.

    Raises:
        ProtocolError: it is not one whole packet of this protocol, or the command is unknown.
    """
    reqid, reader = _without_header(data, "event request")
    match _read_command(reader):
        case Command.RUN:
            return reqid, RunRequest.read(reader)
        case Command.STATUS:
            return reqid, StatusRequest.read(reader)
        case Command.SCRIPT:
            return reqid, ScriptRequest.read(reader)


def encode_reply(reqid: int, reply: Reply) -> bytes:
    writer = Writer("event reply").u32(reply.command, "command").i32(reply.result, "result")
    if _has_status(reply.command, reply.result):
        (reply.status or EventStatus(0)).write(writer)
    return _with_header(reqid, writer)


def decode_reply(data: Buffer) -> tuple[int, Reply]:
    """Decode a whole packet: its reqid and the reply.

    Raises:
        ProtocolError: it is not one whole packet of this protocol, or the command is unknown.
    """
    reqid, reader = _without_header(data, "event reply")
    command, result = _read_command(reader), reader.i32("result")
    status = EventStatus.read(reader) if _has_status(command, result) else None
    return reqid, Reply(command, result, status)


def peek_length(buf: Buffer) -> int | None:
    """Length of the packet at the front of `buf`; None if too little has arrived to know it.

    Raises:
        ProtocolError: the length is less than a header or more than `MAX_PACKET_SIZE`. What follows in the
            stream cannot be read.
    """
    if len(buf) < 4:
        return None
    length = Reader(buf, "event packet").u32("length")
    if not HEADER_SIZE <= length <= MAX_PACKET_SIZE:
        raise ProtocolError(
            f"cannot read event packet: its length {length} is not from {HEADER_SIZE} to {MAX_PACKET_SIZE}"
        )
    return length


def _has_status(command: Command, result: int) -> bool:
    return command is Command.STATUS and result == 0


def _read_command(reader: Reader) -> Command:
    command = reader.u32("command")
    if command not in list(Command):
        raise reader.error("command", f"{command} is unknown")
    return Command(command)


def _with_header(reqid: int, body: Writer) -> bytes:
    length = HEADER_SIZE + len(body)
    if length > MAX_PACKET_SIZE:
        raise body.error("length", f"{length} is more than {MAX_PACKET_SIZE}")
    return Writer("event packet").u32(length).u32(VERSION).u32(reqid, "reqid").raw(body.getvalue()).getvalue()


def _without_header(data: Buffer, what: str) -> tuple[int, Reader]:
    length, _version, reqid = unpack_numbers(_HEADER, data, 0, what)
    if length != len(data):
        raise ProtocolError(f"cannot decode {what!r}: its length is {length}, but {len(data)} bytes are here")
    return reqid, Reader(memoryview(data)[HEADER_SIZE:], what)


def _write_text(writer: Writer, text: str | None, field: str) -> None:
    """Write text with its NUL, behind the length of both. None has the length 0."""
    writer.counted(b"" if text is None else encode_text(text, field) + b"\0", field)


def _read_text(reader: Reader, field: str) -> str | None:
    length = reader.u32(field)
    return reader.string(length, field) if length else None


def _read_name(reader: Reader, field: str) -> str:
    return _read_text(reader, field) or ""


_Name = Annotated[str, Encoding(_read_name, _write_text)]
_OptionalText = Annotated[str | None, Encoding(_read_text, _write_text)]
