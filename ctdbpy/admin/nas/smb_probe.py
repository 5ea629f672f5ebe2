# SPDX-License-Identifier: GPL-3.0-or-later
"""Tests an SMB share as clients use it: at every public address, with one file that all of them open.

This is the only module of a node that needs impacket. It logs in by NTLM, with SMB 3.0.
"""

from __future__ import annotations

import secrets
import struct
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from itertools import permutations
from typing import Any, Final

from impacket import nmb, nt_errors, smb3, smbconnection
from impacket import smb3structs as smb2

STEPS: Final = ("login", "write", "read", "lock")
_BLOCK_BYTES: Final = 4096
_SHARE_ALL: Final = smb2.FILE_SHARE_READ | smb2.FILE_SHARE_WRITE | smb2.FILE_SHARE_DELETE
_READ_AND_WRITE: Final = smb2.FILE_READ_DATA | smb2.FILE_WRITE_DATA
_LOCK: Final = smb2.SMB2_LOCKFLAG_EXCLUSIVE_LOCK | smb2.SMB2_LOCKFLAG_FAIL_IMMEDIATELY
_REFUSALS: Final = (nt_errors.STATUS_LOCK_NOT_GRANTED, nt_errors.STATUS_FILE_LOCK_CONFLICT)
#: A LOCK request for one range: [MS-SMB2] 2.2.26. impacket's own method sends its ranges as text.
_LOCK_REQUEST: Final = struct.Struct("<HHI16sQQI4x")
_ERRORS: Final = (
    smb3.SessionError,
    smbconnection.SessionError,
    nmb.NetBIOSError,
    nmb.NetBIOSTimeout,
    OSError,
)


@dataclass(slots=True)
class AddressResult:
    """passed: those of `STEPS` that have succeeded. error: why the next one has failed, or ""."""

    address: str
    passed: list[str] = field(default_factory=list)
    error: str = ""


class _Wrong(Exception):
    """The server has answered, but not as it should."""


class _Client:
    """A client at one address."""

    def __init__(self, address: str) -> None:
        self.result = AddressResult(address)
        self.block = secrets.token_bytes(_BLOCK_BYTES)
        self._server: Any = None
        self._tree = 0
        self._file = b""

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Record the first error. `finish` says when a step has passed."""
        try:
            yield
        except (*_ERRORS, _Wrong) as error:
            self.result.error = self.result.error or f"{name}: {_describe(error)}"

    def log_in(self, cleanup: ExitStack, share: str, user: str, password: str, timeout_s: float) -> None:
        address = self.result.address
        connection = smbconnection.SMBConnection(
            address, address, timeout=timeout_s, preferredDialect=smb2.SMB2_DIALECT_30
        )
        self._server = connection.getSMBServer()
        cleanup.callback(self._server.close_session)
        domain, _, name = user.rpartition("\\")
        connection.login(name, password, domain)
        if connection.isGuestSession():
            raise _Wrong("the server does not know this user, and lets it in as a guest")
        self._tree = connection.connectTree(share)

    def open(self, cleanup: ExitStack, name: str, *, creates: bool) -> None:
        """The server deletes the file when its creator has closed it or is gone."""
        self._file = self._server.create(
            self._tree,
            name,
            _READ_AND_WRITE | smb2.DELETE * creates,
            _SHARE_ALL,
            smb2.FILE_NON_DIRECTORY_FILE | smb2.FILE_DELETE_ON_CLOSE * creates,
            smb2.FILE_CREATE if creates else smb2.FILE_OPEN,
            smb2.FILE_ATTRIBUTE_NORMAL,
        )
        cleanup.callback(self._close)

    def opens_exclusively(self, name: str) -> bool:
        """Whether a file can be opened without sharing it. It is closed at once."""
        options = (smb2.FILE_NON_DIRECTORY_FILE, smb2.FILE_OPEN, smb2.FILE_ATTRIBUTE_NORMAL)
        try:
            file = self._server.create(self._tree, name, _READ_AND_WRITE, 0, *options)
        except smb3.SessionError as error:
            if error.error != nt_errors.STATUS_SHARING_VIOLATION:
                raise
            return False
        self._server.close(self._tree, file)
        return True

    def write(self, number: int) -> None:
        self._server.write(self._tree, self._file, self.block, number * _BLOCK_BYTES, _BLOCK_BYTES)
        self._server.flush(self._tree, self._file)

    def read(self, number: int) -> bytes:
        return bytes(self._server.read(self._tree, self._file, number * _BLOCK_BYTES, _BLOCK_BYTES))

    def lock(self, number: int) -> bool:
        """Lock a block. False if another client has it."""
        packet = self._server.SMB_PACKET()
        packet["Command"], packet["TreeID"] = smb2.SMB2_LOCK, self._tree
        packet["Data"] = _LOCK_REQUEST.pack(48, 1, 0, self._file, number * _BLOCK_BYTES, _BLOCK_BYTES, _LOCK)
        answer = self._server.recvSMB(self._server.sendSMB(packet))
        return answer["Status"] not in _REFUSALS and answer.isValidAnswer(nt_errors.STATUS_SUCCESS)

    def _close(self) -> None:
        with suppress(*_ERRORS):
            self._server.close(self._tree, self._file)


def run(
    addresses: Sequence[str], share: str, user: str, password: str, timeout_s: float
) -> list[AddressResult]:
    """Run `STEPS` at each address. An address takes no part after its first error."""
    everyone = [_Client(address) for address in addresses]

    def finish(step: str) -> list[_Client]:
        passed = [client for client in everyone if not client.result.error]
        for client in passed:
            client.result.passed.append(step)
        return passed

    with ExitStack() as cleanup:
        for client in everyone:
            with client.step("login"):
                client.log_in(cleanup, share, user, password, timeout_s)
            if "LOGON_FAILURE" in client.result.error:
                # Further attempts could lock the account.
                return [client.result for client in everyone if client.result.error]
        name, is_created = f"ctdbctl-test-{secrets.token_hex(6)}", False
        for client in finish("login"):
            with client.step("write"):
                # The file system also enforces byte-range locks, but only the cluster enforces this.
                if is_created and client.opens_exclusively(name):
                    raise _Wrong(
                        "it grants an exclusive open of a file that is in use; data can be destroyed"
                    )
                client.open(cleanup, name, creates=not is_created)
                is_created = True
                client.write(everyone.index(client))
        writers = finish("write")
        for client in writers:
            with client.step("read"):
                for writer in writers:
                    if client.read(everyone.index(writer)) != writer.block:
                        raise _Wrong(f"it does not return what was written at {writer.result.address}")
        _check_locks(finish("read"))
        finish("lock")
    return [client.result for client in everyone]


def _check_locks(clients: list[_Client]) -> None:
    """Each client locks a block of its own, which all others then must not get."""
    for number, client in enumerate(clients):
        with client.step("lock"):
            if not client.lock(number):
                raise _Wrong("a free range is refused")
    holders = [(number, client) for number, client in enumerate(clients) if not client.result.error]
    for (number, holder), (_, other) in permutations(holders, 2):
        with other.step("lock"):
            if other.lock(number):
                raise _Wrong(
                    f"it grants a range that is locked at {holder.result.address}; data can be destroyed"
                )


def _describe(error: Exception) -> str:
    if isinstance(error, smb3.SessionError | smbconnection.SessionError):
        name: str = nt_errors.ERROR_MESSAGES.get(error.error, (f"status {error.error:#x}",))[0]
        return name
    if isinstance(error, nmb.NetBIOSTimeout):
        return "no answer in time"
    return str(error.strerror or error) if isinstance(error, OSError) else str(error)
