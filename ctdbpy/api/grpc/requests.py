# SPDX-License-Identifier: GPL-3.0-or-later
"""Decodes requests. gRPC's own decompression is off, because its size limit is the same for all callers."""

from __future__ import annotations

import zlib
from typing import Any, Final

from google.protobuf.message import DecodeError, Message

REQUEST_BYTES_MAX: Final = 16 << 20
#: The first byte of gzip and of deflate. No request begins with these: in protobuf they would be an invalid
#: wire type, and a number in field 15.
_COMPRESSED: Final = (b"\x1f", b"\x78")
_DETECT_FORMAT: Final = 32 + zlib.MAX_WBITS


async def read_request(context: Any) -> bytes:
    """Receive the single request of a call. Raises ValueError."""
    packed = await context.read()
    if not isinstance(packed, bytes):
        raise ValueError("cannot read the request: the call has none")
    return packed


def unpack_request(kind: type[Message], packed: bytes, bytes_max: int = REQUEST_BYTES_MAX) -> Any:
    """Decompress and parse a request. Raises ValueError."""
    try:
        if packed.startswith(_COMPRESSED):
            packed = zlib.decompressobj(_DETECT_FORMAT).decompress(packed, bytes_max + 1)
        if len(packed) > bytes_max:
            raise ValueError(f"cannot read the request: it has more than {bytes_max} bytes")
        return kind.FromString(packed)
    except (DecodeError, zlib.error):
        raise ValueError(f"cannot read the request: it is no {kind.DESCRIPTOR.name}") from None
