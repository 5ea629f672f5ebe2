# SPDX-License-Identifier: GPL-3.0-or-later
"""A connection to an SMB server, with just the requests that the demo, the soak, tests and benchmarks need.

It costs the client a few microseconds a request, so that measurements show the server and not the client.
For that it speaks SMB 2.1 without signing, unless it is to behave as Windows does.

Source: [MS-SMB2] 2.2.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import IntEnum

from impacket import nt_errors, ntlm

from ctdbpy.errors import LabError
from ctdbpy.lab.clients.smb_security import Kerberos, Signing

PORT = 445
RESPONSE_TIMEOUT_S = 60.0
_SMB_2_1, _SMB_3_1_1 = 0x0210, 0x0311
_SIGNING_REQUIRED, _SIGNED = 0x2, 0x8
#: Leases, multichannel and persistent handles.
_CAPABILITIES = 0x1A
_BINDING = 0x1
_REPLAY = 0x20000000
_CONTEXT = struct.Struct("<IHHHHI4s4x")
_HEADER = struct.Struct("<4sHHIHHIIQIIQ16s")
_NEGATIVE_SESSION_RESPONSE = 0x83
_CREDITS = 32
_READ_BYTES = 1 << 17

OK = 0
PENDING = 0x103
MORE_PROCESSING = 0xC0000016
NO_MORE_FILES = 0x80000006
END_OF_FILE = 0xC0000011
SHARING_VIOLATION = 0xC0000043
LOCK_CONFLICT, LOCK_NOT_GRANTED, RANGE_NOT_LOCKED = 0xC0000054, 0xC0000055, 0xC000007E

READ_DATA, WRITE_DATA = 0x1, 0x2
READ_ATTRIBUTES = 0x80
WRITE_DAC = 0x40000
READ, READ_AND_WRITE = 0x120089, 0x12019F
DELETE = 0x10000
OPEN, CREATE_NEW, OPEN_IF, OVERWRITE_IF = 1, 2, 3, 5
SHARE_READ, SHARE_ALL = 1, 7
DIRECTORY, DELETE_ON_CLOSE = 0x1, 0x1000
LOCK_NOW, LOCK_OR_WAIT, UNLOCK = 0x2 | 0x10, 0x2, 0x4

_LEASE, _READ_CACHING = 0xFF, 1
_IMPERSONATION = 2
_ID_BOTH_DIRECTORY = 37
_RESTART = 1
_QUERY_NETWORK_INTERFACE_INFO, _INTERFACE_BYTES = 0x1401FC, 152
_NAMES_CHANGE = 3
_INFO_SECURITY, _DACL = 3, 4


class SmbCommand(IntEnum):
    """The requests that are used here."""

    NEGOTIATE = 0
    SESSION_SETUP = 1
    TREE_CONNECT = 3
    CREATE = 5
    CLOSE = 6
    FLUSH = 7
    READ = 8
    WRITE = 9
    LOCK = 10
    IOCTL = 11
    QUERY_DIRECTORY = 14
    CHANGE_NOTIFY = 15
    SET_INFO = 17


Request = tuple[SmbCommand, bytes]


class SmbError(LabError):
    """The server has answered with an error. `status`: its NT status."""

    def __init__(self, command: SmbCommand, status: int) -> None:
        name, _explanation = nt_errors.ERROR_MESSAGES.get(status, (f"status {status:#x}", ""))
        super().__init__(f"the SMB server refused {command.name}: {name}")
        self.status = status


class Disconnected(LabError, ConnectionError):
    """The server has closed the connection."""


@dataclass(frozen=True, slots=True)
class SmbResponse:
    """An answer. `body` follows the header."""

    message_id: int
    status: int
    body: bytes

    @property
    def handle(self) -> bytes:
        """The file's handle in the answer to a CREATE."""
        return self.body[64:80]

    @property
    def is_leased(self) -> bool:
        """Whether the answer to a CREATE grants a lease."""
        return self.body[2] == _LEASE

    @property
    def has_lease(self) -> bool:
        """Whether the answer to a CREATE grants a lease."""
        return self.body[2] == _LEASE

    @property
    def contexts(self) -> dict[bytes, bytes]:
        """The create contexts in the answer to a CREATE, by name."""
        found, at = {}, -_HEADER.size
        (step,) = struct.unpack_from("<I", self.body, 80)
        while step:
            at += step
            step, _name_at, _name_size, _reserved, offset, size, name = _CONTEXT.unpack_from(self.body, at)
            found[name] = self.body[at + offset :][:size]
        return found


class SmbConnection:
    """A user's connection to one share. A user of a domain is written with the domain and a backslash.

    A client that reconnects names its `previous` session, and the server ends that one. With a `guid`
    it is that Windows machine: it speaks SMB 3.1.1, and signs. With `kerberos` it logs in by a ticket.
    `source` is the client's own address. Without a `share` it only logs in; see `connect_tree`.
    With `channel_of` and that connection's `guid`, it is a further channel of the same session.
    """

    def __init__(
        self,
        address: str,
        share: str,
        user: str,
        password: str,
        *,
        connect_timeout_s: float = RESPONSE_TIMEOUT_S,
        timeout_s: float = RESPONSE_TIMEOUT_S,
        previous: int = 0,
        guid: bytes = b"",
        kerberos: Kerberos | None = None,
        source: str = "",
        channel_of: SmbConnection | None = None,
    ) -> None:
        self._address = address
        self._signing = Signing() if guid else None
        self._socket = socket.create_connection(
            (address, PORT), connect_timeout_s, (source, 0) if source else None
        )
        self._socket.settimeout(timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._buffer = b""
        self._next_id = 0
        self.session = 0
        #: The id of the tree connect that requests go to.
        self.tree = 0
        try:
            self._negotiate(guid)
            if channel_of is not None and self._signing and channel_of._signing:
                self._signing.bind_to(channel_of._signing)
                self.session = channel_of.session
            key = (
                self._log_in_by_ticket(kerberos, previous)
                if kerberos
                else self._log_in(user, password, previous)
            )
            if self._signing:
                self._signing.start(key)
            if channel_of is not None:
                self.tree = channel_of.tree
            elif share:
                self.connect_tree(share)
        except BaseException:
            self.close()
            raise

    @property
    def port(self) -> int:
        """The client's TCP port."""
        return int(self._socket.getsockname()[1])

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def connect_tree(self, share: str) -> int:
        """Make a further share the session's `tree`, and return its maximal access. Raises as `call` does."""
        path = f"\\\\{self._address}\\{share}".encode("utf-16-le")
        self.tree = 0
        request = struct.pack("<HHHH", 9, 0, _HEADER.size + 8, len(path)) + path
        return int.from_bytes(self.call((SmbCommand.TREE_CONNECT, request)).body[12:16], "little")

    def send(self, request: Request, *, is_replay: bool = False) -> int:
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
            _REPLAY * is_replay | _SIGNED * bool(self._signing and self._signing.is_started),
            0,
            message_id,
            0,
            self.tree,
            self.session,
            b"",
        )
        message = self._signing.outgoing(header + body) if self._signing else header + body
        self._socket.sendall(struct.pack(">I", len(message)) + message)
        return message_id

    def set_timeout(self, timeout_s: float) -> None:
        """Wait this long for each further response."""
        self._socket.settimeout(timeout_s)

    def receive(self) -> Iterator[SmbResponse]:
        """Wait for data, and yield the complete responses, except interim ones (STATUS_PENDING)."""
        part = self._socket.recv(_READ_BYTES)
        if not part:
            raise Disconnected("cannot go on: the SMB server has closed the connection")
        data = self._buffer + part
        at = 0
        while len(data) - at >= 4:
            end = at + 4 + int.from_bytes(data[at + 1 : at + 4], "big")
            if end > len(data):
                break
            if data[at] == _NEGATIVE_SESSION_RESPONSE:
                raise Disconnected("cannot go on: the SMB server does not admit this host")
            fields = _HEADER.unpack_from(data, at + 4)
            self.tree, self.session = self.tree or fields[10], self.session or fields[11]
            if self._signing and fields[3] != PENDING:
                is_last_of_login = fields[4] == SmbCommand.SESSION_SETUP and fields[3] == OK
                self._signing.incoming(data[at + 4 : end], is_last_of_login=is_last_of_login)
            if fields[3] != PENDING:
                yield SmbResponse(fields[8], fields[3], data[at + 4 + _HEADER.size : end])
            at = end
        self._buffer = data[at:]

    def call(self, request: Request, *, expected: int = OK, is_replay: bool = False) -> SmbResponse:
        """Send a request and wait for its response. No other request may be outstanding.

        Raises SmbError for an unexpected status, and OSError if the connection closes or times out.
        """
        message_id = self.send(request, is_replay=is_replay)
        while True:
            for answer in list(self.receive()):
                if answer.message_id != message_id:
                    # A CHANGE_NOTIFY may complete after the response to the CLOSE that cancelled it.
                    continue
                if answer.status != expected:
                    raise SmbError(request[0], answer.status)
                return answer

    def read(self, handle: bytes, offset: int, length: int = 1 << 16) -> bytes:
        """Read up to 64 KiB; no bytes at the end of the file. Raises as `call` does."""
        try:
            body = self.call(
                (SmbCommand.READ, struct.pack("<HBBIQ16s17x", 49, 0, 0, length, offset, handle))
            ).body
        except SmbError as error:
            if error.status != END_OF_FILE:
                raise
            return b""
        start, size = struct.unpack_from("<BxI", body, 2)
        return body[start - _HEADER.size :][:size]

    def channel_addresses(self) -> list[str]:
        """The IPv4 addresses that the server offers for more channels. Raises as `call` does."""
        request = struct.pack("<HxxI16s20xII4x", 57, _QUERY_NETWORK_INTERFACE_INFO, b"\xff" * 16, 1 << 16, 1)
        body = self.call((SmbCommand.IOCTL, request + b"\0")).body
        start, size = struct.unpack_from("<II", body, 32)
        entries = range(start - _HEADER.size, start - _HEADER.size + size, _INTERFACE_BYTES)
        return [
            socket.inet_ntoa(body[at + 28 : at + 32]) for at in entries if body[at + 24] == socket.AF_INET
        ]

    def _negotiate(self, guid: bytes) -> None:
        if guid:
            # One context: SHA-512 for the hash of the login, with a salt.
            head = (36, 1, _SIGNING_REQUIRED, 0, _CAPABILITIES, guid, _HEADER.size + 40, 1)
            body = struct.pack("<HHHHI16sIH2xH2x", *head, _SMB_3_1_1)
            body += struct.pack("<HH4xHHH32s", 1, 38, 1, 32, 1, os.urandom(32))
        else:
            body = struct.pack("<HHHHI16sQH", 36, 1, 1, 0, 0, os.urandom(16), 0, _SMB_2_1)
        self.call((SmbCommand.NEGOTIATE, body))

    def _log_in_by_ticket(self, kerberos: Kerberos, previous: int) -> bytes:
        token, key = kerberos.token()
        self.call(self._session_setup(token, previous))
        return key

    def _log_in(self, user: str, password: str, previous: int) -> bytes:
        hello = ntlm.getNTLMSSPType1(signingRequired=bool(self._signing))
        challenge = self.call(self._session_setup(hello.getData(), previous), expected=MORE_PROCESSING)
        offset, length = struct.unpack_from("<HH", challenge.body, 4)
        token = challenge.body[offset - _HEADER.size :][:length]
        domain, _backslash, name = user.rpartition("\\")
        response, key = ntlm.getNTLMSSPType3(hello, token, name, password, domain)
        self.call(self._session_setup(response.getData(), previous))
        return bytes(key)

    def _session_setup(self, token: bytes, previous: int) -> Request:
        offset, mode = _HEADER.size + 24, _SIGNING_REQUIRED if self._signing else 1
        flags = _BINDING if self._signing and self._signing.is_started else 0
        head = struct.pack("<HBBIIHHQ", 25, flags, mode, 0, 0, offset, len(token), previous)
        return SmbCommand.SESSION_SETUP, head + token


# -- requests about files ------------------------------------------------------------------------


def create(
    name: str,
    access: int,
    disposition: int,
    options: int = 0,
    *,
    sharing: int = SHARE_ALL,
    leased: bool = False,
    contexts: Mapping[bytes, bytes] | None = None,
) -> Request:
    """Open or create a file. `leased` asks for a read lease, whose break needs no acknowledgement."""
    path = name.encode("utf-16-le")
    offset = _HEADER.size + 56
    contexts = dict(contexts or {})
    if leased:
        contexts[b"RqLs"] = struct.pack("<16sI12x", os.urandom(16), _READ_CACHING)
    padding, context = (bytes(-len(path) % 8), _chain(contexts)) if contexts else (b"", b"")
    head = struct.pack(
        "<HBBIQQIIIIIHHII",
        57,
        0,
        _LEASE if b"RqLs" in contexts else 0,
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
        offset + len(path) + len(padding) if context else 0,
        len(context),
    )
    return SmbCommand.CREATE, head + (path + padding + context or b"\0")


def _chain(contexts: dict[bytes, bytes]) -> bytes:
    chain = b""
    for name, data in reversed(contexts.items()):
        padded = data + bytes(-len(data) % 8)
        step = _CONTEXT.size + len(padded) if chain else 0
        chain = _CONTEXT.pack(step, 16, 4, 0, _CONTEXT.size if data else 0, len(data), name) + padded + chain
    return chain


def read(handle: bytes, offset: int, length: int) -> Request:
    """Read up to 64 KiB."""
    return SmbCommand.READ, struct.pack("<HBxIQ16s17x", 49, _HEADER.size + 16, length, offset, handle)


def write(handle: bytes, offset: int, data: bytes, *, through: bool = False) -> Request:
    """Write up to 64 KiB. With `through` the server syncs the data before it answers."""
    return SmbCommand.WRITE, struct.pack(
        "<HHIQ16s12xI", 49, _HEADER.size + 48, len(data), offset, handle, through
    ) + data


def flush(handle: bytes) -> Request:
    """Have the server sync a file."""
    return SmbCommand.FLUSH, struct.pack("<HHI", 24, 0, 0) + handle


def close(handle: bytes) -> Request:
    """Close a file."""
    return SmbCommand.CLOSE, struct.pack("<HHI", 24, 0, 0) + handle


def lock(handle: bytes, offset: int, length: int, flags: int, sequence: int = 0) -> Request:
    """Lock or unlock a range of bytes."""
    return SmbCommand.LOCK, struct.pack("<HHI16sQQII", 48, 1, sequence, handle, offset, length, flags, 0)


def list_directory(handle: bytes, *, first: bool) -> Request:
    """Ask for the next entries of a directory, or for the first ones."""
    pattern = "*".encode("utf-16-le")
    flags = _RESTART if first else 0
    offset = _HEADER.size + 32
    head = struct.pack("<HBBI16sHHI", 33, _ID_BOTH_DIRECTORY, flags, 0, handle, offset, len(pattern), 65536)
    return SmbCommand.QUERY_DIRECTORY, head + pattern


def set_acl(handle: bytes, descriptor: bytes) -> Request:
    """Give a file the DACL of a self-relative security descriptor."""
    head = struct.pack("<HBxIH2xI16s", 33, _INFO_SECURITY, len(descriptor), _HEADER.size + 32, _DACL, handle)
    return SmbCommand.SET_INFO, head + descriptor


def watch(handle: bytes) -> Request:
    """Ask to be told of the next change to the names in a directory."""
    return SmbCommand.CHANGE_NOTIFY, struct.pack("<HHI16sII", 32, 0, 4096, handle, _NAMES_CHANGE, 0)
