# SPDX-License-Identifier: GPL-3.0-or-later
"""What Windows adds to a connection: the signatures of SMB 3.1.1, and Kerberos.

Source: [MS-SMB2] 3.1.4.1, 3.1.4.2 and 3.2.5.3, and RFC 4120.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
import warnings
from datetime import UTC, datetime
from functools import cached_property
from typing import Any, Final, Self

from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.cmac import CMAC

from ctdbpy.errors import LabError
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import domain
from ctdbpy.lab.stack.stack import NAME, Stack

_SIGNATURE: Final = slice(48, 64)
#: The message id of an oplock or lease break, which is not signed.
_UNSOLICITED: Final = b"\xff" * 8
_AP_REQ_AUTHENTICATOR: Final = 11


class Signing:
    """Hashes the messages of a login, and signs and verifies all later ones with a key from that hash."""

    def __init__(self) -> None:
        self._hash = bytes(64)
        self._key = b""
        self._is_logged_in = False

    @property
    def is_started(self) -> bool:
        return bool(self._key)

    def bind_to(self, session: Signing) -> None:
        """The login that follows adds a channel to a session, whose key signs it."""
        self._key = session._key

    def start(self, session_key: bytes) -> None:
        """The login has succeeded."""
        message = struct.pack(">I", 1) + b"SMBSigningKey\0\0" + self._hash + struct.pack(">I", 128)
        self._key = hmac.digest(session_key[:16], message, "sha256")[:16]
        self._is_logged_in = True

    def outgoing(self, message: bytes) -> bytes:
        """A request as it is sent."""
        if self._key:
            message = message[: _SIGNATURE.start] + self._signature(message) + message[_SIGNATURE.stop :]
        if not self._is_logged_in:
            self._hash = hashlib.sha512(self._hash + message).digest()
        return message

    def incoming(self, message: bytes, *, is_last_of_login: bool) -> None:
        """Raise LabError if a response has a wrong signature."""
        if not self._is_logged_in:
            self._hash = self._hash if is_last_of_login else hashlib.sha512(self._hash + message).digest()
        elif message[24:32] != _UNSOLICITED and message[_SIGNATURE] != self._signature(message):
            raise LabError("cannot go on: a response of the SMB server has a wrong signature")

    def _signature(self, message: bytes) -> bytes:
        code = CMAC(AES(self._key))
        code.update(message[: _SIGNATURE.start] + bytes(16) + message[_SIGNATURE.stop :])
        return code.finalize()


class Kerberos:
    """A user's ticket for a server. As on Windows, it is fetched once, and serves for each reconnect.

    impacket's Kerberos is imported late, because that takes a second.
    """

    def __init__(self, user: str, password: str, realm: str, kdc: str, server: str) -> None:
        self._user, self._password, self._realm, self._kdc = user, password, realm, kdc
        self._service = f"cifs/{server}.{realm.lower()}"

    @classmethod
    def of(cls, stack: Stack | Bed) -> Self | None:
        """For the user of a stack; None if that is in no domain."""
        if not stack.spec.domain:
            return None
        return cls(USER, PASSWORD, domain.REALM, stack.lab.address(domain.CONTROLLER), NAME)

    def token(self) -> tuple[bytes, bytes]:
        """The token of a SESSION_SETUP, and the session key."""
        from impacket import spnego
        from impacket.krb5 import asn1, types
        from pyasn1.codec.der import decoder, encoder

        reply, cipher, _old_key, key = self._ticket
        ticket, now = types.Ticket(), datetime.now(UTC)
        ticket.from_asn1(decoder.decode(reply, asn1Spec=asn1.AS_REP())[0]["ticket"])
        proof = asn1.Authenticator()
        proof["authenticator-vno"], proof["crealm"] = 5, self._realm
        proof["cusec"], proof["ctime"] = now.microsecond, types.KerberosTime.to_asn1(now)
        asn1.seq_set(proof, "cname", types.Principal(self._user, type=1).components_to_asn1)
        request = asn1.AP_REQ()
        request["pvno"], request["msg-type"], request["ap-options"] = 5, 14, [0] * 32
        asn1.seq_set(request, "ticket", ticket.to_asn1)
        request["authenticator"]["etype"] = cipher.enctype
        request["authenticator"]["cipher"] = cipher.encrypt(
            key, _AP_REQ_AUTHENTICATOR, encoder.encode(proof), None
        )
        token = spnego.SPNEGO_NegTokenInit()
        token["MechTypes"] = [spnego.TypesMech["MS KRB5 - Microsoft Kerberos 5"]]
        token["MechToken"] = encoder.encode(request)
        return token.getData(), key.contents

    @cached_property
    def _ticket(self) -> Any:
        from impacket.krb5 import kerberosv5, types

        # Asked for without a TGT: Samba's KDC refuses the TGS-REQ of impacket, which has no checksum.
        user = types.Principal(self._user, type=1)
        # impacket leaves its sockets to the garbage collector.
        with warnings.catch_warnings(action="ignore", category=ResourceWarning):
            return kerberosv5.getKerberosTGT(
                user, self._password, self._realm, b"", b"", kdcHost=self._kdc, serverName=self._service
            )
