# SPDX-License-Identifier: GPL-3.0-or-later
"""A connection to an SMB server, with just the requests that benchmarks need.

It costs the client a few microseconds a request, so that measurements show the server and not the client.
There is no signing and no encryption: the lab's servers do not ask for them.

Source: [MS-SMB2] 2.2.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum

from impacket import nt_errors, ntlm

from ctdbpy.errors import LabError

PORT = 445
ANSWER_LIMIT_S = 60.0
_DIALECT = 0x0210
_HEADER = struct.Struct("<4sHHIHHIIQIIQ16s")
_CREDITS = 32
_READ_BYTES = 1 << 17

OK = 0
PENDING = 0x103
MORE_PROCESSING = 0xC0000016
NO_MORE_FILES = 0x80000006

READ_ATTRIBUTES = 0x80
READ_AND_WRITE = 0x12019F
DELETE = 0x10000
OPEN, CREATE_NEW, OPEN_IF, OVERWRITE_IF = 1, 2, 3, 5
SHARE_READ, SHARE_ALL = 1, 7
DIRECTORY, DELETE_ON_CLOSE = 0x1, 0x1000
LOCK_NOW, LOCK_OR_WAIT, UNLOCK = 0x2 | 0x10, 0x2, 0x4

_LEASE, _READ_CACHING = 0xFF, 1
_IMPERSONATION = 2
_ID_BOTH_DIRECTORY = 37
_RESTART = 1
_NAMES_CHANGE = 3


class Command(IntEnum):
    """The requests that are used here."""

    NEGOTIATE = 0
    SESSION_SETUP = 1
    TREE_CONNECT = 3
    CREATE = 5
    CLOSE = 6
    FLUSH = 7
    WRITE = 9
    LOCK = 10
    QUERY_DIRECTORY = 14
    CHANGE_NOTIFY = 15


Request = tuple[Command, bytes]


class Refused(LabError):
    """The server has answered with an error. `status`: its NT status."""

    def __init__(self, command: Command, status: int) -> None:
        name, _explanation = nt_errors.ERROR_MESSAGES.get(status, (f"status {status:#x}", ""))
        super().__init__(f"the SMB server refused {command.name}: {name}")
        self.status = status


class Disconnected(LabError, ConnectionError):
    """The server has closed the connection."""


@dataclass(frozen=True, slots=True)
class Answer:
    """An answer. `body` follows the header."""

    message_id: int
    status: int
    body: bytes

    @property
    def handle(self) -> bytes:
        """The file's handle in the answer to a CREATE."""
        return self.body[64:80]

    @property
    def has_lease(self) -> bool:
        """Whether the answer to a CREATE grants a lease."""
        return self.body[2] == _LEASE


class Connection:
    """A user's connection to one share. A user of a domain is written with the domain and a backslash.

    A client that reconnects names its `previous` session, and the server ends that one.
    """

    def __init__(
        self,
        address: str,
        share: str,
        user: str,
        password: str,
        *,
        connect_timeout_s: float = ANSWER_LIMIT_S,
        previous: int = 0,
    ) -> None:
        self._socket = socket.create_connection((address, PORT), connect_timeout_s)
        self._socket.settimeout(ANSWER_LIMIT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._left = b""
        self._next_id = 0
        self.session = 0
        self._tree = 0
        path = f"\\\\{address}\\{share}".encode("utf-16-le")
        try:
            self._log_in(user, password, previous)
            self.ask((Command.TREE_CONNECT, struct.pack("<HHHH", 9, 0, _HEADER.size + 8, len(path)) + path))
        except BaseException:
            self.close()
            raise

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def send(self, request: Request) -> int:
        """Send a request and return its message id."""
        command, body = request
        message_id, self._next_id = self._next_id, self._next_id + 1
        header = _HEADER.pack(
            b"\xfeSMB",
            _HEADER.size,
            1,
            0,
            command,
            _CREDITS,
            0,
            0,
            message_id,
            0,
            self._tree,
            self.session,
            b"",
        )
        self._socket.sendall(struct.pack(">I", len(header) + len(body)) + header + body)
        return message_id

    def receive(self) -> Iterator[Answer]:
        """Wait for data, and yield the answers that are complete, without those that only say "later"."""
        part = self._socket.recv(_READ_BYTES)
        if not part:
            raise Disconnected("cannot go on: the SMB server has closed the connection")
        data = self._left + part
        at = 0
        while len(data) - at >= 4:
            end = at + 4 + int.from_bytes(data[at + 1 : at + 4], "big")
            if end > len(data):
                break
            fields = _HEADER.unpack_from(data, at + 4)
            self._tree, self.session = self._tree or fields[10], self.session or fields[11]
            if fields[3] != PENDING:
                yield Answer(fields[8], fields[3], data[at + 4 + _HEADER.size : end])
            at = end
        self._left = data[at:]

    def ask(self, request: Request, *, wanted: int = OK) -> Answer:
        """Send a request and wait for its answer, while no other request waits for one.

        Raises Refused if its status is not as wanted, and OSError if the connection ends or times out.
        """
        message_id = self.send(request)
        while True:
            for answer in list(self.receive()):
                if answer.message_id != message_id:
                    # The end of a watch may follow the answer to the close that ended it.
                    continue
                if answer.status != wanted:
                    raise Refused(request[0], answer.status)
                return answer

    def _log_in(self, user: str, password: str, previous: int) -> None:
        dialects = struct.pack("<H", _DIALECT)
        self.ask(
            (
                Command.NEGOTIATE,
                struct.pack("<HHHHI16sQ", 36, 1, 1, 0, 0, os.urandom(16), 0) + dialects,
            )
        )
        hello = ntlm.getNTLMSSPType1()
        challenge = self.ask(_session_setup(hello.getData(), previous), wanted=MORE_PROCESSING)
        offset, length = struct.unpack_from("<HH", challenge.body, 4)
        token = challenge.body[offset - _HEADER.size :][:length]
        domain, _backslash, name = user.rpartition("\\")
        response, _key = ntlm.getNTLMSSPType3(hello, token, name, password, domain)
        self.ask(_session_setup(response.getData(), previous))


def _session_setup(token: bytes, previous: int) -> Request:
    offset = _HEADER.size + 24
    return Command.SESSION_SETUP, struct.pack(
        "<HBBIIHHQ", 25, 0, 1, 0, 0, offset, len(token), previous
    ) + token


# -- requests about files ------------------------------------------------------------------------


def create(
    name: str,
    access: int,
    disposition: int,
    options: int = 0,
    *,
    sharing: int = SHARE_ALL,
    leased: bool = False,
) -> Request:
    """Open or create a file. `leased` asks for a read lease, whose break needs no acknowledgement."""
    path = name.encode("utf-16-le")
    offset = _HEADER.size + 56
    padding, context = b"", b""
    if leased:
        padding = bytes(-len(path) % 8)
        context = struct.pack(
            "<IHHHHI4s4x16sI12x", 0, 16, 4, 0, 24, 32, b"RqLs", os.urandom(16), _READ_CACHING
        )
    head = struct.pack(
        "<HBBIQQIIIIIHHII",
        57,
        0,
        _LEASE if leased else 0,
        _IMPERSONATION,
        0,
        0,
        access,
        0,
        sharing,
        disposition,
        options,
        offset,
        len(path),
        offset + len(path) + len(padding) if leased else 0,
        len(context),
    )
    return Command.CREATE, head + (path + padding + context or b"\0")


def write(handle: bytes, offset: int, data: bytes) -> Request:
    """Write up to 64 KiB."""
    return Command.WRITE, struct.pack("<HHIQ16s16x", 49, _HEADER.size + 48, len(data), offset, handle) + data


def flush(handle: bytes) -> Request:
    """Have the server sync a file."""
    return Command.FLUSH, struct.pack("<HHI", 24, 0, 0) + handle


def close(handle: bytes) -> Request:
    """Close a file."""
    return Command.CLOSE, struct.pack("<HHI", 24, 0, 0) + handle


def lock(handle: bytes, offset: int, length: int, flags: int) -> Request:
    """Lock or unlock a range of bytes."""
    return Command.LOCK, struct.pack("<HHI16sQQII", 48, 1, 0, handle, offset, length, flags, 0)


def list_directory(handle: bytes, *, first: bool) -> Request:
    """Ask for the next entries of a directory, or for the first ones."""
    pattern = "*".encode("utf-16-le")
    flags = _RESTART if first else 0
    offset = _HEADER.size + 32
    head = struct.pack("<HBBI16sHHI", 33, _ID_BOTH_DIRECTORY, flags, 0, handle, offset, len(pattern), 65536)
    return Command.QUERY_DIRECTORY, head + pattern


def watch(handle: bytes) -> Request:
    """Ask to be told of the next change to the names in a directory."""
    return Command.CHANGE_NOTIFY, struct.pack("<HHI16sII", 32, 0, 4096, handle, _NAMES_CHANGE, 0)
