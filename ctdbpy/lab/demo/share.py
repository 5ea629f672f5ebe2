# SPDX-License-Identifier: GPL-3.0-or-later
"""An SMB client that reconnects and retries the operation when its connection breaks."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable
from typing import Final, TypeVar

from impacket import nmb, nt_errors, smb3, smb3structs
from impacket.nmb import NetBIOSError, NetBIOSTimeout
from impacket.smb3 import SessionError
from impacket.smbconnection import SMBConnection

from ctdbpy.errors import LabError

# A host that has just got its address may have missed the first SYN. The kernel repeats that after a second.
_CONNECT_TIMEOUT_S: Final = 0.1
_RETRY_S: Final = 0.01
#: Without a tickle or a reset, the client only notices after this time that no answer will come.
#: Windows waits as long.
_RESPONSE_TIMEOUT_S: Final = 60.0
#: CephFS can keep the files of a dead node for five minutes.
_RETRY_TIMEOUT_S: Final = 360.0
_READ_BYTES: Final = 65536
_SHARE_ALL: Final = smb3structs.FILE_SHARE_READ | smb3structs.FILE_SHARE_WRITE | smb3structs.FILE_SHARE_DELETE
#: Errors about a session that no longer exists, or from a server that is about to end.
_STALE: Final = frozenset(
    {
        nt_errors.STATUS_USER_SESSION_DELETED,
        nt_errors.STATUS_NETWORK_SESSION_EXPIRED,
        nt_errors.STATUS_NETWORK_NAME_DELETED,
        nt_errors.STATUS_FILE_CLOSED,
        nt_errors.STATUS_INVALID_NETWORK_RESPONSE,
        nt_errors.STATUS_CONNECTION_DISCONNECTED,
        nt_errors.STATUS_IO_TIMEOUT,
        nt_errors.STATUS_INTERNAL_DB_CORRUPTION,
        nt_errors.STATUS_INSUFF_SERVER_RESOURCES,
        nt_errors.STATUS_UNEXPECTED_NETWORK_ERROR,
    }
)

_T = TypeVar("_T")


class ShareError(Exception):
    """The server has refused an operation. `status`: its NT status."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class RetryingShare:
    """One share at one address, for one user, with at most one connection at a time."""

    def __init__(self, address: str, share: str, user: str, password: str) -> None:
        self.address = address
        self._share = share
        self._domain, _backslash, self._user = user.rpartition("\\")
        self._password = password
        self._connection: SMBConnection | None = None
        self._tree = 0
        self._answered_ns = time.monotonic_ns()
        #: The longest time without an answer since this was set to 0, in microseconds.
        self.longest_us = 0

    # -- idempotent operations ------------------------------------------------------------------

    def make_directory(self, path: str) -> None:
        """Create a directory, unless it exists already."""

        def operation(smb: smb3.SMB3) -> None:
            file = self._open(smb, path, smb3structs.FILE_OPEN_IF, options=smb3structs.FILE_DIRECTORY_FILE)
            smb.close(self._tree, file)

        self._with_retries(operation)

    def write(self, path: str, data: bytes) -> None:
        """Write a whole file, and flush it."""

        def operation(smb: smb3.SMB3) -> None:
            file = self._open(smb, path, smb3structs.FILE_OVERWRITE_IF)
            smb.writeFile(self._tree, file, data)
            smb.flush(self._tree, file)
            smb.close(self._tree, file)

        self._with_retries(operation)

    def read(self, path: str) -> bytes:
        """Read a whole file. Raises ShareError."""

        def operation(smb: smb3.SMB3) -> bytes:
            file = self._open(smb, path, smb3structs.FILE_OPEN)
            content = self._read_all(smb, file)
            smb.close(self._tree, file)
            return content

        return self._with_retries(operation)

    def claim(self, path: str, content: bytes) -> bool:
        """Put this into a new file. Returns False if the file exists and has another content.

        The file is opened exclusively, which holds on all nodes. An empty file is free: the client that made
        it has lost its connection before it could write. So a second attempt finds out what became of the
        first.
        """

        def operation(smb: smb3.SMB3) -> bool:
            file = self._open(smb, path, smb3structs.FILE_OPEN_IF, sharing=0)
            try:
                found = self._read_all(smb, file)
                if not found:
                    smb.writeFile(self._tree, file, content)
                    smb.flush(self._tree, file)
            finally:
                smb.close(self._tree, file)
            return found in (b"", content)

        until_s = time.monotonic() + _RETRY_TIMEOUT_S
        while True:
            try:
                return self._with_retries(operation)
            except ShareError as refusal:
                # Another writer has the file open, or our own connection to a lost node still has.
                if refusal.status != nt_errors.STATUS_SHARING_VIOLATION or time.monotonic() > until_s:
                    raise
            time.sleep(_RETRY_S)

    def hold(self, path: str) -> Callable[[], None]:
        """Open a file exclusively, until the returned function is called. Raises ShareError."""
        file = self._with_retries(lambda smb: self._open(smb, path, smb3structs.FILE_OPEN_IF, sharing=0))
        return lambda: self._with_retries(lambda smb: smb.close(self._tree, file))

    def close(self) -> None:
        """Drop the connection."""
        if self._connection is not None:
            # Close the socket only: a proper logoff would wait for an answer.
            with contextlib.suppress(Exception):
                self._connection.getSMBServer().get_socket().close()
            self._connection = None

    # -- private ----------------------------------------------------------------------------------

    def _with_retries(self, operation: Callable[[smb3.SMB3], _T]) -> _T:
        until_s = time.monotonic() + _RETRY_TIMEOUT_S
        while True:
            try:
                answer = operation(self._session())
            except SessionError as error:
                status = error.get_error_code()
                if status not in _STALE:
                    self._record_response()
                    raise ShareError(status, str(error).removeprefix("SMB SessionError: ")) from None
                last_error: Exception = error
            except (NetBIOSError, NetBIOSTimeout, OSError) as error:
                last_error = error
            else:
                self._record_response()
                return answer
            self.close()
            if time.monotonic() > until_s:
                raise LabError(
                    f"cannot reach '{self.address}' for {_RETRY_TIMEOUT_S:g} s: "
                    f"{type(last_error).__name__}: {last_error}"
                )
            time.sleep(_RETRY_S)

    def _session(self) -> smb3.SMB3:
        if self._connection is None:
            connection = SMBConnection(
                self.address,
                self.address,
                timeout=_RESPONSE_TIMEOUT_S,
                preferredDialect=smb3structs.SMB2_DIALECT_30,
            )
            self._connection = connection
            connection.login(self._user, self._password, self._domain)
            self._tree = connection.connectTree(self._share)
        return self._connection.getSMBServer()

    def _record_response(self) -> None:
        now_ns = time.monotonic_ns()
        self.longest_us = max(self.longest_us, (now_ns - self._answered_ns) // 1000)
        self._answered_ns = now_ns

    def sleep(self, seconds: float) -> None:
        """Do nothing for a while, without counting it as a wait for the server."""
        time.sleep(seconds)
        self._answered_ns = time.monotonic_ns()

    def _open(
        self, smb: smb3.SMB3, path: str, disposition: int, *, options: int = 0, sharing: int = _SHARE_ALL
    ) -> bytes:
        access = (
            smb3structs.FILE_READ_DATA
            | smb3structs.FILE_WRITE_DATA
            | smb3structs.DELETE
            | smb3structs.FILE_READ_ATTRIBUTES
        )
        if options & smb3structs.FILE_DIRECTORY_FILE:
            access = smb3structs.FILE_READ_ATTRIBUTES
        windows_path = path.replace("/", "\\")
        file: bytes = smb.create(self._tree, windows_path, access, sharing, options, disposition, 0)
        return file

    def _read_all(self, smb: smb3.SMB3, file: bytes) -> bytes:
        content = b""
        while True:
            try:
                part = smb.read(self._tree, file, len(content), _READ_BYTES)
            except SessionError as error:
                if error.get_error_code() != nt_errors.STATUS_END_OF_FILE:
                    raise
                part = b""
            if not part:
                return content
            content += part


def _connect_with_timeout(
    _session: object, peer: tuple[str, int], timeout: float | None = None
) -> socket.socket:
    """Replaces impacket's function, which uses one timeout for both connecting and answers."""
    connection = socket.create_connection(peer, _CONNECT_TIMEOUT_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.settimeout(timeout)
    return connection


nmb.NetBIOSTCPSession._setup_connection = _connect_with_timeout
