# SPDX-License-Identifier: GPL-3.0-or-later
"""BLAKE2b of a short text, for ids that all nodes must calculate alike. It protects nothing.

In FIPS mode, RHEL's Python has no BLAKE2b with a short digest, even with `usedforsecurity=False`.

Source: RFC 7693.
"""

from __future__ import annotations

import hashlib
import math
import struct
from typing import Final

_BLOCK: Final = struct.Struct("<16Q")
_MASK: Final = (1 << 64) - 1
_IV: Final = tuple(math.isqrt(prime << 128) & _MASK for prime in (2, 3, 5, 7, 11, 13, 17, 19))
#: Depth 1, fanout 1, no key, a digest of 8 bytes.
_PARAMETERS: Final = 0x01010008
#: For each round, the order of the message's words, as hexadecimal digits.
_SIGMA: Final = """0123456789abcdef ea489fd61c02b753 b8c052fdae367194 7931dcbe265a40f8
    905724afe1bc683d 2c6a0b834d75fe19 c51fed4a0763928b db7ec13950f4862a
    6fe9b308c2d714a5 a2847615fb9e3cd0 0123456789abcdef ea489fd61c02b753"""
#: The words of the state that are mixed together: columns, then diagonals.
_LANES: Final = [[4 * row + (i + row * slope) % 4 for row in range(4)] for slope in (0, 1) for i in range(4)]


def blake2b_64(data: bytes) -> int:
    """The 8-byte digest of at most 128 bytes, as a little-endian number."""
    assert len(data) <= _BLOCK.size
    try:
        return int.from_bytes(hashlib.blake2b(data, digest_size=8, usedforsecurity=False).digest(), "little")
    except (AttributeError, TypeError, ValueError):
        return _compress(data)


def _compress(data: bytes) -> int:
    message = _BLOCK.unpack(data.ljust(_BLOCK.size, b"\0"))
    v = [*_IV, *_IV]
    v[0] ^= _PARAMETERS
    v[12] ^= len(data)
    v[14] ^= _MASK
    for order in _SIGMA.split():
        words = (message[int(digit, 16)] for digit in order)
        for a, b, c, d in _LANES:
            for d_bits, b_bits in ((32, 24), (16, 63)):
                v[a] = (v[a] + v[b] + next(words)) & _MASK
                v[d] = _rotate(v[d] ^ v[a], d_bits)
                v[c] = (v[c] + v[d]) & _MASK
                v[b] = _rotate(v[b] ^ v[c], b_bits)
    return _IV[0] ^ _PARAMETERS ^ v[0] ^ v[8]


def _rotate(word: int, bits: int) -> int:
    return (word >> bits | word << (64 - bits)) & _MASK
