# SPDX-License-Identifier: GPL-3.0-or-later
"""The notice with which a node answers a host that is none of its peers: these nodes are deleted.

Source: docs/internals/protocol.md, "Deleted nodes".
"""

from __future__ import annotations

import hmac
import struct
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Self

from ctdbpy.errors import ProtocolError

#: The first bytes of a connection that carries a notice. ctdbd waits for the rest of so long a packet.
MARK: Final = struct.pack("<I4s", 1 << 18, b"CTDL")
#: A notice fits into one TCP segment, so that one read gets it.
SIZE_MAX: Final = 1200
#: Of more deleted nodes, a notice names those with the highest numbers.
_DELETED_MAX: Final = 256
_SIGNATURE_BYTES: Final = 32
_HEAD: Final = struct.Struct(f"<8s{_SIGNATURE_BYTES}sH")


@dataclass(frozen=True, slots=True)
class DeletionNotice:
    """deleted: the numbers that the sender's files mark so. agreement: its quorum configuration, as text."""

    deleted: tuple[int, ...]
    agreement: str

    def pack(self, secret: bytes | None, receiver: str) -> bytes:
        """The bytes for the host with this address. secret: that of the cluster key, if there is one."""
        deleted = self.deleted[-_DELETED_MAX:]
        body = struct.pack(f"<{len(deleted)}H", *deleted) + self.agreement.encode()
        signature = _sign(secret, receiver, len(deleted), body) if secret else b""
        return _HEAD.pack(MARK, signature, len(deleted)) + body

    @classmethod
    def unpack(cls, data: bytes, secrets: Iterable[bytes] | None, receiver: str) -> Self:
        """Read a notice. secrets: one of them must have signed it; None: it needs no signature.

        Raises ProtocolError.
        """
        try:
            _mark, signature, count = _HEAD.unpack_from(data)
            body = data[_HEAD.size :]
            notice = cls(struct.unpack_from(f"<{count}H", body), body[2 * count :].decode())
        except (struct.error, UnicodeDecodeError) as error:
            raise ProtocolError(f"cannot read a notice of deleted nodes: {error}") from None
        expected = (_sign(each, receiver, count, body) for each in secrets or ())
        if secrets is not None and not any(hmac.compare_digest(signature, each) for each in expected):
            raise ProtocolError("a notice of deleted nodes is not signed with a cluster key of this node")
        return notice


def _sign(secret: bytes, receiver: str, count: int, body: bytes) -> bytes:
    return hmac.digest(secret, f"{receiver} {count} ".encode() + body, "sha256")
