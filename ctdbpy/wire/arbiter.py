# SPDX-License-Identifier: GPL-3.0-or-later
"""The UDP datagrams between a node and its arbiter. They carry nothing of a database.

    magic (4) · version (1) · kind (1) · key id (8) · request or reply · HMAC-SHA-256 of all that (32)

The key id names the cluster. A later release may append fields to a request or reply.

Source: docs/decisions/034.
"""

from __future__ import annotations

import hmac
import struct
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, IntEnum, IntFlag
from ipaddress import ip_address
from typing import ClassVar, Final

from ctdbpy.errors import ProtocolError
from ctdbpy.wire.cluster_keys import ClusterKey
from ctdbpy.wire.codecs import Numbers

PORT: Final = 4380
#: Longer datagrams are cut, and so fail their check.
DATAGRAM_BYTES_MAX: Final = 1200

_HEADER: Final = struct.Struct("<4sBB8s")
_MAGIC: Final = b"CTAR"
_VERSION: Final = 1
_PURPOSE: Final = "ctdbpy arbiter 1"
_SIGNATURE_BYTES: Final = 32
#: Every request and reply has at least these. Fields that were appended later read as 0 if they are missing.
_BODY_BYTES_MIN: Final = 56


class ArbiterStatus(Enum):
    """How a node sees its arbiter: the first word of `arbiter` in its profile."""

    UNREACHABLE = "unreachable"
    NOT_ENROLLED = "not-enrolled"
    UNWRITABLE = "unwritable"
    READY = "ready"
    #: The node has the vote.
    VOTED = "voted"

    @property
    def can_vote(self) -> bool:
        return self in (ArbiterStatus.READY, ArbiterStatus.VOTED)


class Kind(IntEnum):
    """The direction of a datagram. It is signed, so that none can be sent back to its sender."""

    REQUEST = 1
    REPLY = 2


class RequestFlag(IntFlag):
    """What a node asks and says. A request without any flag gives the vote back."""

    #: The node asks for the vote, or for its renewal.
    WANTS = 1
    #: It has the vote at this moment.
    HOLDS = 2
    #: It cannot serve, so the other node is to be preferred.
    YIELDS = 4
    #: It is about to serve without the other node, or does so.
    ALONE = 8


class ReplyFlag(IntFlag):
    """What the arbiter has decided, and what it has stored."""

    #: The request had the right ticket. Otherwise the reply only offers one.
    ACCEPTED = 1
    GRANTED = 2
    #: Both nodes have enrolled the arbiter, so it votes.
    ENROLLED = 4
    #: The node that asks, and the other node, are in the arbiter's roster.
    MEMBER = 8
    PEER_MEMBER = 16
    #: With an offer: the arbiter has just started, and waits for the end of a vote that it may have given.
    STARTING = 32
    #: Its last write has failed.
    UNWRITABLE = 64
    #: The vote is renewed, but the record that this node is alone is not on disk yet.
    RECORDING = 128
    #: Its last write has taken longer than a vote lasts.
    SLOW = 256


@dataclass(frozen=True, slots=True)
class VoteRequest(Numbers):
    """What a node sends to its arbiter, about once a second.

    session: another number for each start of the daemon. sequence: grows with each request of a session.
    ticket: from the last reply. It proves that the request is no replay.
    paired_term: the arbiter's term in which this node has last served together with the other one.
    agreement: the version of the node's quorum configuration. lease_ms: how long a vote lasts.
    generation: with ALONE, that of the recovery. It is 0 if the node does not send it.
    """

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("<QQQQQIIIII")

    session: int
    sequence: int
    ticket: int
    paired_term: int
    agreement: int
    pnn: int
    peer: int
    lease_ms: int
    flags: int
    generation: int = 0


@dataclass(frozen=True, slots=True)
class VoteReply(Numbers):
    """The answer to the request with this session and sequence number.

    term: changes whenever a node begins to serve alone. release: the arbiter's version, padded with NULs.
    """

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("<QQQQI28s")

    session: int
    sequence: int
    ticket: int
    term: int
    flags: int
    release: bytes = bytes(28)

    @property
    def release_text(self) -> str:
        return "".join(filter(str.isprintable, self.release.decode(errors="replace")))


def seal(key: ClusterKey, kind: Kind, body: bytes) -> bytes:
    """The signed datagram with this request or reply."""
    data = _HEADER.pack(_MAGIC, _VERSION, kind, key.id.encode()) + body
    return data + hmac.digest(key.derive(_PURPOSE), data, "sha256")


def unseal(
    datagram: bytes, kind: Kind, find_key: Callable[[str], ClusterKey | None]
) -> tuple[ClusterKey, bytes]:
    """The key that has signed a datagram, and its request or reply. Raises ProtocolError."""
    data, signature = datagram[:-_SIGNATURE_BYTES], datagram[-_SIGNATURE_BYTES:]
    size = VoteRequest.SIZE if kind is Kind.REQUEST else VoteReply.SIZE
    if len(data) < _HEADER.size + _BODY_BYTES_MIN or _HEADER.unpack_from(data)[:3] != (
        _MAGIC,
        _VERSION,
        kind,
    ):
        raise ProtocolError(f"it is no {kind.name.lower()} of the arbiter's protocol")
    key = find_key(_HEADER.unpack_from(data)[3].decode(errors="replace"))
    if key is None:
        raise ProtocolError("its key is unknown")
    if not hmac.compare_digest(signature, hmac.digest(key.derive(_PURPOSE), data, "sha256")):
        raise ProtocolError(f"its signature does not match key {key.id}")
    return key, data[_HEADER.size : _HEADER.size + size].ljust(size, b"\0")


def split_endpoint(text: str) -> tuple[str, int]:
    """Address and port of `192.0.2.9`, `192.0.2.9:4380`, `2001:db8::9` or `[2001:db8::9]:4380`.

    Raises ValueError.
    """
    host, colon, port = text.rpartition(":")
    if not colon or (":" in host and not host.endswith("]")):
        host, port = text, str(PORT)
    address = ip_address(host.removeprefix("[").removesuffix("]"))
    if not (port.isascii() and port.isdecimal() and 0 < int(port) < 1 << 16):
        raise ValueError(f"{port!r} is no port")
    if address.is_unspecified or address.is_multicast or " " in host:
        raise ValueError(f"{host!r} is not the address of a host")
    return str(address), int(port)


def format_endpoint(address: str, port: int) -> str:
    """The shortest text that `split_endpoint` reads as these."""
    if port == PORT:
        return address
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"
