# SPDX-License-Identifier: GPL-3.0-or-later
"""An SMB 3 client that keeps its files open through a failover, as Windows does. It does not replay requests.

Source: [MS-SMB2] 2.2.13.2.10 to 2.2.13.2.12, and 3.2.4.4.
"""

from __future__ import annotations

import os
import struct
import time
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.smb_security import Kerberos
from ctdbpy.lab.services import PASSWORD, USER

_PERSISTENT: Final = 2
_READ_HANDLE_WRITE: Final = 7
#: How long the server keeps the handle of a client that is away. Windows gives up after this time.
_HANDLE_TIMEOUT_MS: Final = 60_000
#: A host that has just got its address may have missed a SYN, which the kernel repeats only after a second.
_CONNECT_TIMEOUT_S: Final = 0.1
_RETRY_S: Final = 0.02


@dataclass(slots=True)
class Handle:
    """An open file. `guid` is also the key of its lease."""

    name: str
    sharing: int
    guid: bytes = field(default_factory=lambda: os.urandom(16))
    file_id: bytes = b""
    is_persistent: bool = False


class HandleClient:
    """One client machine with one session. Its methods raise `smb.SmbError` and OSError."""

    def __init__(self, address: str, share: str, user: str = USER, kerberos: Kerberos | None = None) -> None:
        self._kerberos = kerberos
        self.address = address
        self._share = share
        self._user = user
        self._guid = os.urandom(16)
        self.connection = self._connect(previous=0)

    def open(self, name: str, sharing: int = smb.SHARE_ALL) -> Handle:
        """Open a file, and ask for a lease and a persistent handle. The server may grant less."""
        handle = Handle(name, sharing)
        request = struct.pack("<II8x16s", _HANDLE_TIMEOUT_MS, _PERSISTENT, handle.guid)
        granted = self._create(handle, {b"DH2Q": request}).contexts.get(b"DH2Q", bytes(8))
        handle.is_persistent = bool(granted[4] & _PERSISTENT)
        return handle

    def lock(self, handle: Handle, flags: int = smb.LOCK_NOW) -> None:
        """Lock the file's first ten bytes, or unlock them."""
        self.connection.call(smb.lock(handle.file_id, 0, 10, flags))

    def write(self, handle: Handle, data: bytes) -> None:
        self.connection.call(smb.write(handle.file_id, 0, data))

    def close_file(self, handle: Handle) -> None:
        self.connection.call(smb.close(handle.file_id))

    def wait_for_reset(self) -> None:
        """Wait until the connection ends. Raises TimeoutError if no node resets it."""
        with suppress(ConnectionError):
            while True:
                list(self.connection.receive())

    def reconnect(self) -> None:
        """Replace the session, as soon as `address` answers."""
        self.connection.close()
        self.connection = self._connect(previous=self.connection.session)

    def abandon(self) -> smb.SmbConnection:
        """The same after a break that only the client has noticed. Returns the old connection, still open."""
        old, self.connection = self.connection, self._connect(previous=self.connection.session)
        return old

    def reclaim(self, handle: Handle, contexts: dict[bytes, bytes] | None = None) -> None:
        """Get a handle back in a new session."""
        reconnect_context = (
            handle.file_id + handle.guid + struct.pack("<I", _PERSISTENT * handle.is_persistent)
        )
        self._create(handle, {b"DH2C": reconnect_context} | (contexts or {}))

    def close(self) -> None:
        self.connection.close()

    def _create(self, handle: Handle, contexts: dict[bytes, bytes]) -> smb.SmbResponse:
        lease = {b"RqLs": struct.pack("<16sI28xH2x", handle.guid, _READ_HANDLE_WRITE, 1)}
        answer = self.connection.call(
            smb.create(
                handle.name,
                smb.READ_AND_WRITE,
                smb.OPEN_IF,
                sharing=handle.sharing,
                contexts=contexts | lease,
            )
        )
        handle.file_id = answer.handle
        return answer

    def _connect(self, previous: int) -> smb.SmbConnection:
        deadline_s = time.monotonic() + smb.RESPONSE_TIMEOUT_S
        while True:
            try:
                return smb.SmbConnection(
                    self.address,
                    self._share,
                    self._user,
                    PASSWORD,
                    connect_timeout_s=_CONNECT_TIMEOUT_S,
                    previous=previous,
                    guid=self._guid,
                    kerberos=self._kerberos,
                )
            except OSError:
                if time.monotonic() > deadline_s:
                    raise
                time.sleep(_RETRY_S)
