# SPDX-License-Identifier: GPL-3.0-or-later
"""A minimal client for IPMI 2.0 over LAN (RMCP+): reads and sets a host's power state through its BMC.

Each exchange opens a new session. That takes four requests, and also works after a restart of the BMC.

Source: IPMI specification 2.0, sections 13 (RMCP+, cipher suites 3 and 17), 22.13 to 22.19 and 28.2 to 28.3.
"""

from __future__ import annotations

import hmac
import os
import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.daemon.helpers.fencer.ciphers import BLOCK_BYTES, AesCbc
from ctdbpy.daemon.helpers.fencer.device_protocol import (
    DeviceError,
    Exchange,
    NoResponse,
    SendAndWait,
    exchange,
)

PORT: Final = 623
PRIVILEGES: Final = {"operator": 3, "administrator": 4}
#: Response timeouts for the first and second login attempt. No step is retransmitted: the BMC would pick new
#: random numbers, which would invalidate its first response.
LOGIN_TIMEOUTS_S: Final = (1.0, 3.0)
#: How often a command is sent. It uses the login's timeout, so that retries do not swamp a slow BMC.
_ATTEMPTS: Final = 3
_KEY_BYTES: Final = 20

_RMCP: Final = bytes((6, 0, 0xFF, 7))
_FORMAT: Final = 6
_HEADER: Final = struct.Struct("<BBIIH")
_ENCRYPTED_AND_SIGNED: Final = 0xC0
_MESSAGE, _OPEN, _OPENED, _RAKP_1, _RAKP_2, _RAKP_3, _RAKP_4 = 0x00, 0x10, 0x11, 0x12, 0x13, 0x14, 0x15
#: In RAKP 1: look the user up by name alone.
_BY_NAME: Final = 0x10
_CONTROLLER, _CONSOLE = 0x20, 0x81
_CHASSIS, _APPLICATION = 0x00, 0x06
_GET_STATUS, _CONTROL = 0x01, 0x02
_SET_PRIVILEGE, _CLOSE_SESSION = 0x3B, 0x3C
_POWER_DOWN, _POWER_UP = 0, 1
_HAS_POWER: Final = 1

_INVALID_AUTH_CODE: Final = 0x0F
_WRONG_SUITE: Final = (0x04, 0x05, 0x06, 0x07, 0x10, 0x11)
_LOGIN_ERRORS: Final = {
    0x01: "it has no free session",
    0x09: "its user may not have this privilege",
    0x0A: "its user may not have this privilege",
    0x0B: "it has no free session",
    0x0D: "it does not know this user",
    _INVALID_AUTH_CODE: "the password is wrong",
}
_COMPLETION_CODES: Final = {
    0xC0: "it is busy",
    0xC1: "it does not know this command",
    0xD4: "its user may not do that",
    0xD5: "it refuses the command in its present state",
}


@dataclass(frozen=True, slots=True)
class _Suite:
    """A cipher suite: the numbers of its algorithms for authentication and integrity.

    signature_bytes: how much of a digest is sent. All suites encrypt by AES-128-CBC, which is algorithm 1.
    """

    authentication: int
    integrity: int
    digest: str
    signature_bytes: int

    def sign(self, key: bytes, data: bytes) -> bytes:
        return hmac.digest(key, data, self.digest)


#: Suite 3 is the one that all controllers have to support, but some administrators allow only suite 17.
_SUITES: Final = (_Suite(1, 1, "sha1", 12), _Suite(3, 4, "sha256", 16))


@dataclass(slots=True)
class _Session:
    suite: _Suite
    console_id: int
    bmc_id: int
    integrity_key: bytes
    cipher_key: bytes
    sequence: int = 0
    request: int = 0

    def signature(self, data: bytes) -> bytes:
        return self.suite.sign(self.integrity_key, data)[: self.suite.signature_bytes]


class Bmc:
    """A baseboard management controller, as a `PowerDevice`. key: its IPMI key (Kg), if it has one."""

    def __init__(
        self,
        username: str,
        password: bytes,
        privilege: int,
        cipher: AesCbc,
        key: bytes = b"",
        random: Callable[[int], bytes] = os.urandom,
    ) -> None:
        self._username = username.encode()
        self._password = password
        # A key of zeros is how controllers say that they have none.
        self._key = key if any(key) else password
        self._role = _BY_NAME | privilege
        self._cipher = cipher
        self._random = random
        self._timeout_s = LOGIN_TIMEOUTS_S[0]
        self._session: _Session | None = None
        #: The datagram that aborts a half-finished login.
        self._abort: bytes | None = None

    def open(self) -> Exchange[None]:
        """Log in. If an answer is missing, start again with a new session, from a new port."""
        for wait_s in LOGIN_TIMEOUTS_S:
            self._timeout_s = wait_s
            try:
                yield from self._log_in_by_any_suite()
            except NoResponse:
                yield SendAndWait(self.close(), None, new_port=True)
            else:
                yield from self._command(_APPLICATION, _SET_PRIVILEGE, bytes((self._role & 0xF,)))
                return
        raise NoResponse(sum(LOGIN_TIMEOUTS_S))

    def is_on(self) -> Exchange[bool]:
        answer = yield from self._command(_CHASSIS, _GET_STATUS, b"")
        if not answer:
            raise DeviceError("it does not say whether the host has power")
        return bool(answer[0] & _HAS_POWER)

    def set_power(self, *, on: bool) -> Exchange[None]:
        """Power the host on or off immediately, without a shutdown of its operating system."""
        yield from self._command(_CHASSIS, _CONTROL, bytes((_POWER_UP if on else _POWER_DOWN,)))

    def close(self) -> bytes | None:
        """Return the datagram that closes the session, because a BMC has few session slots."""
        session, abort = self._session, self._abort
        self._session = self._abort = None
        if session is None:
            return abort
        bmc_id = session.bmc_id.to_bytes(4, "little")
        return self._encrypt_and_sign(session, _message(session, _APPLICATION, _CLOSE_SESSION, bmc_id))

    # -- the session ----------------------------------------------------------------------------------

    def _log_in_by_any_suite(self) -> Exchange[None]:
        for suite in _SUITES:
            if (yield from self._log_in(suite)):
                return
        raise DeviceError("it accepts neither cipher suite 3 nor 17")

    def _log_in(self, suite: _Suite) -> Exchange[bool]:
        """Returns False if the controller does not support the cipher suite."""
        console_id = int.from_bytes(self._random(4), "little") | 1
        algorithms = b"".join(
            struct.pack("<BHBB3x", kind, 0, 8, number)
            for kind, number in enumerate((suite.authentication, suite.integrity, 1))
        )
        opened = yield from self._handshake(_OPEN, _OPENED, struct.pack("<BxxI", 0, console_id) + algorithms)
        if opened[1] in _WRONG_SUITE:
            return False
        _check(opened, 12)
        (bmc_id,) = struct.unpack_from("<I", opened, 8)

        console_random = self._random(16)
        user = bytes((self._role, len(self._username))) + self._username
        rakp_1 = struct.pack("<3xI16sB2x", bmc_id, console_random, self._role)
        answer = yield from self._handshake(_RAKP_1, _RAKP_2, rakp_1 + user[1:])
        _check(answer, 40)
        bmc_random, bmc_guid = answer[8:24], answer[24:40]
        ids = struct.pack("<II", console_id, bmc_id)
        auth_code = suite.sign(self._password, ids + console_random + bmc_random + bmc_guid + user)
        if not hmac.compare_digest(auth_code, answer[40 : 40 + len(auth_code)]):
            self._abort = _handshake_packet(_RAKP_3, struct.pack("<xB2xI", _INVALID_AUTH_CODE, bmc_id))
            raise DeviceError("the password is wrong, or another device answers")

        auth_code = suite.sign(self._password, bmc_random + struct.pack("<I", console_id) + user)
        secret = suite.sign(self._key, console_random + bmc_random + user)
        # The controller has a session from the next message on, even if its answer is lost.
        self._session = _Session(
            suite,
            console_id,
            bmc_id,
            integrity_key=suite.sign(secret, bytes((1,)) * 20),
            cipher_key=suite.sign(secret, bytes((2,)) * 20)[:BLOCK_BYTES],
        )
        answer = yield from self._handshake(_RAKP_3, _RAKP_4, struct.pack("<3xI", bmc_id) + auth_code)
        _check(answer, 8)
        auth_code = suite.sign(secret, console_random + struct.pack("<I", bmc_id) + bmc_guid)
        if not hmac.compare_digest(auth_code[: suite.signature_bytes], answer[8 : 8 + suite.signature_bytes]):
            raise DeviceError("the password is right, but it has another IPMI key (Kg); see 'key file'")
        return True

    def _handshake(self, kind: int, reply: int, payload: bytes) -> Exchange[bytes]:
        """Exchange one pair of login messages. The message tag is prepended to `payload`."""
        tag = self._random(1)
        request = _handshake_packet(kind, tag + payload)

        def read(data: bytes) -> bytes | None:
            body = _body(data, reply)
            return body if body is not None and len(body) >= 2 and body[:1] == tag else None

        return (yield from exchange(lambda: request, read, (self._timeout_s,)))

    # -- commands ---------------------------------------------------------------------------------------

    def _command(self, function: int, command: int, data: bytes) -> Exchange[bytes]:
        """Send a command and return the data of its response."""
        session = self._session
        assert session is not None, "log in first"
        message = _message(session, function, command, data)
        number = session.request << 2

        def read(answer: bytes) -> bytes | None:
            found = self._verify_and_decrypt(session, answer)
            # Requester, function, checksum, responder, number, command, completion code, data, checksum.
            if found is None or len(found) < 8 or found[4] != number or found[5] != command:
                return None
            return found[6:-1]

        # Each retransmission needs a new sequence number, or the BMC drops it as a replay.
        answer = yield from exchange(
            lambda: self._encrypt_and_sign(session, message), read, (self._timeout_s,) * _ATTEMPTS
        )
        if answer[0]:
            raise DeviceError(
                _COMPLETION_CODES.get(answer[0], f"it refuses command {command:#04x}: {answer[0]:#04x}")
            )
        return answer[1:]

    def _encrypt_and_sign(self, session: _Session, message: bytes) -> bytes:
        session.sequence += 1
        padding = -(len(message) + 1) % BLOCK_BYTES
        text = message + bytes(range(1, padding + 1)) + bytes((padding,))
        iv = self._random(BLOCK_BYTES)
        payload = iv + self._cipher.encrypt(session.cipher_key, iv, text)
        head = _HEADER.pack(
            _FORMAT, _MESSAGE | _ENCRYPTED_AND_SIGNED, session.bmc_id, session.sequence, len(payload)
        )
        padding = -(len(head) + len(payload) + 2) % 4
        signed = head + payload + b"\xff" * padding + bytes((padding, 7))
        return _RMCP + signed + session.signature(signed)

    def _verify_and_decrypt(self, session: _Session, data: bytes) -> bytes | None:
        """The message in a datagram of this session. None if it is not one, or if its signature is wrong."""
        payload = _body(data, _MESSAGE | _ENCRYPTED_AND_SIGNED)
        size = session.suite.signature_bytes
        if payload is None or len(payload) < 2 * BLOCK_BYTES or len(payload) % BLOCK_BYTES:
            return None
        if _HEADER.unpack_from(data, len(_RMCP))[2] != session.console_id:
            return None
        signed, signature = data[len(_RMCP) : -size], data[-size:]
        if not hmac.compare_digest(session.signature(signed), signature):
            return None
        text = self._cipher.decrypt(session.cipher_key, payload[:BLOCK_BYTES], payload[BLOCK_BYTES:])
        return text[: len(text) - 1 - text[-1]]


def read_key(line: bytes) -> bytes:
    """An IPMI key from its file: text, or hexadecimal digits after `0x`. Raises DeviceError."""
    try:
        key = bytes.fromhex(line[2:].decode()) if line.startswith(b"0x") else line
    except ValueError:
        raise DeviceError("cannot use its key: write pairs of hexadecimal digits after '0x'") from None
    if len(key) > _KEY_BYTES:
        raise DeviceError(f"cannot use its key: it has over {_KEY_BYTES} bytes; hexadecimal digits need '0x'")
    return key


def _handshake_packet(kind: int, payload: bytes) -> bytes:
    """A datagram outside of a session."""
    return _RMCP + _HEADER.pack(_FORMAT, kind, 0, 0, len(payload)) + payload


def _message(session: _Session, function: int, command: int, data: bytes) -> bytes:
    """The session's next command."""
    session.request = (session.request + 1) % 64
    head = bytes((_CONTROLLER, function << 2))
    rest = bytes((_CONSOLE, session.request << 2, command)) + data
    return head + _checksum(head) + rest + _checksum(rest)


def _body(data: bytes, kind: int) -> bytes | None:
    """The payload of a datagram of this kind, None if it is another one."""
    start = len(_RMCP) + _HEADER.size
    if len(data) < start or data[:1] != _RMCP[:1] or data[3:4] != _RMCP[3:]:
        return None
    form, found, _session, _sequence, length = _HEADER.unpack_from(data, len(_RMCP))
    if form != _FORMAT or found != kind or start + length > len(data):
        return None
    return data[start : start + length]


def _check(answer: bytes, size: int) -> None:
    """Raise DeviceError if the controller refuses a step of the login."""
    if answer[1]:
        raise DeviceError(_LOGIN_ERRORS.get(answer[1], f"it refuses the log-in: {answer[1]:#04x}"))
    if len(answer) < size:
        raise DeviceError("its answer is too short")


def _checksum(data: bytes) -> bytes:
    return bytes((-sum(data) & 0xFF,))
