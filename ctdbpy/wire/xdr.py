# SPDX-License-Identifier: GPL-3.0-or-later
"""The few XDR types that NFS's helpers and the cache's files use. Source: RFC 4506."""

from __future__ import annotations

import struct

from ctdbpy.errors import ServiceError


def uint(number: int) -> bytes:
    """An unsigned number of 32 bits."""
    return struct.pack(">I", number)


def opaque(data: bytes) -> bytes:
    """Bytes of variable length, padded."""
    return uint(len(data)) + data + b"\0" * (-len(data) % 4)


class XdrReader:
    """Decodes XDR. Every read raises ServiceError if the data ends too early."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._offset = 0

    @property
    def left(self) -> int:
        """How many bytes have not been read yet."""
        return len(self._data) - self._offset

    def read(self, size: int) -> bytes:
        """Bytes of a given length."""
        if size > self.left:
            raise ServiceError(f"cannot read an RPC reply: it ends at byte {len(self._data)}")
        self._offset += size
        return self._data[self._offset - size : self._offset]

    def uint(self) -> int:
        """An unsigned number of 32 bits."""
        (number,) = struct.unpack(">I", self.read(4))
        return int(number)

    def opaque(self) -> bytes:
        """Bytes of variable length."""
        size = self.uint()
        data = self.read(size)
        self.read(-size % 4)
        return data

    def rest(self) -> bytes:
        """All bytes that have not been read yet."""
        return self.read(self.left)
