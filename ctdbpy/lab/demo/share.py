# SPDX-License-Identifier: GPL-3.0-or-later
"""An SMB client that reconnects and retries the operation when its connection breaks."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Final, TypeVar

from impacket import nt_errors

from ctdbpy.errors import LabError
from ctdbpy.lab.clients import smb

# A host that has just got its address may have missed the first SYN. The kernel repeats that after a second.
_CONNECT_TIMEOUT_S: Final = 0.1
_RETRY_S: Final = 0.01
#: CephFS can keep the files of a dead node for five minutes.
_RETRY_TIMEOUT_S: Final = 360.0
_WRITE_BYTES: Final = 65536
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
        self._user = user
        self._password = password
        self._connection: smb.SmbConnection | None = None
        self._answered_ns = time.monotonic_ns()
        #: The longest time without an answer since this was set to 0, in microseconds.
        self.longest_us = 0

    # -- idempotent operations ------------------------------------------------------------------

    def make_directory(self, path: str) -> None:
        """Create a directory, unless it exists already."""

        def operation(connection: smb.SmbConnection) -> None:
            request = smb.create(_windows_path(path), smb.READ_ATTRIBUTES, smb.OPEN_IF, smb.DIRECTORY)
            connection.call(smb.close(connection.call(request).handle))

        self._with_retries(operation)

    def write(self, path: str, data: bytes) -> None:
        """Write a whole file, and flush it."""

        def operation(connection: smb.SmbConnection) -> None:
            file = _open(connection, path, smb.OVERWRITE_IF)
            _write_all(connection, file, data)
            connection.call(smb.close(file))

        self._with_retries(operation)

    def read(self, path: str) -> bytes:
        """Read a whole file. Raises ShareError."""

        def operation(connection: smb.SmbConnection) -> bytes:
            file = _open(connection, path, smb.OPEN)
            content = _read_all(connection, file)
            connection.call(smb.close(file))
            return content

        return self._with_retries(operation)

    def claim(self, path: str, content: bytes) -> bool:
        """Put this into a new file. Returns False if the file exists and has another content.

        The file is opened exclusively, which holds on all nodes. An empty file is free: the client that made
        it has lost its connection before it could write. So a second attempt finds out what became of the
        first.
        """

        def operation(connection: smb.SmbConnection) -> bool:
            file = _open(connection, path, smb.OPEN_IF, sharing=0)
            if not (found := _read_all(connection, file)):
                _write_all(connection, file, content)
            connection.call(smb.close(file))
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

    def hold(self, path: str) -> Callable[[], object]:
        """Open a file exclusively, until the returned function is called. Raises ShareError."""
        file = self._with_retries(lambda connection: _open(connection, path, smb.OPEN_IF, sharing=0))
        return lambda: self._with_retries(lambda connection: connection.call(smb.close(file)))

    def close(self) -> None:
        """Drop the connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    # -- private ----------------------------------------------------------------------------------

    def _with_retries(self, operation: Callable[[smb.SmbConnection], _T]) -> _T:
        until_s = time.monotonic() + _RETRY_TIMEOUT_S
        while True:
            try:
                answer = operation(self._session())
            except smb.SmbError as error:
                if error.status not in _STALE:
                    self._record_response()
                    raise ShareError(error.status, str(error)) from None
                last_error: Exception = error
            except OSError as error:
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

    def _session(self) -> smb.SmbConnection:
        if self._connection is None:
            self._connection = smb.SmbConnection(
                self.address,
                self._share,
                self._user,
                self._password,
                connect_timeout_s=_CONNECT_TIMEOUT_S,
                guid=os.urandom(16),
            )
        return self._connection

    def _record_response(self) -> None:
        now_ns = time.monotonic_ns()
        self.longest_us = max(self.longest_us, (now_ns - self._answered_ns) // 1000)
        self._answered_ns = now_ns

    def sleep(self, seconds: float) -> None:
        """Do nothing for a while, without counting it as a wait for the server."""
        time.sleep(seconds)
        self._answered_ns = time.monotonic_ns()


def _windows_path(path: str) -> str:
    return path.replace("/", "\\")


def _open(
    connection: smb.SmbConnection, path: str, disposition: int, *, sharing: int = smb.SHARE_ALL
) -> bytes:
    request = smb.create(_windows_path(path), smb.READ_AND_WRITE, disposition, sharing=sharing)
    return connection.call(request).handle


def _read_all(connection: smb.SmbConnection, file: bytes) -> bytes:
    content = b""
    while part := connection.read(file, len(content)):
        content += part
    return content


def _write_all(connection: smb.SmbConnection, file: bytes, data: bytes) -> None:
    for offset in range(0, len(data), _WRITE_BYTES):
        connection.call(smb.write(file, offset, data[offset : offset + _WRITE_BYTES]))
    connection.call(smb.flush(file))
