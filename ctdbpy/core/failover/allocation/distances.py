# SPDX-License-Identifier: GPL-3.0-or-later
"""How similar addresses are: the squared distances that LCP2 adds up.

The "distance" of two addresses is the number of equal leading bits, counted separately in each of the four
32-bit words and added up. So similar addresses have a *large* distance, and should be on different nodes.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce
from operator import or_
from typing import Final

_WORD: Final = 0xFFFFFFFF

#: Squared distances. The index counts the bits after the common prefix of each word, over all four words.
_SQUARES: Final = [(128 - bits) ** 2 for bits in range(129)]


class AddressDistances:
    """The squared distances between addresses, which are given as 128-bit integers."""

    def __init__(self, keys: Sequence[int]) -> None:
        # Most addresses differ only in their last word. So the distance of the first three words is kept for
        # each pair of distinct prefixes, not for each pair of addresses.
        self._lows = [key & _WORD for key in keys]
        self._highs = list(dict.fromkeys(_split_words(key >> 32) for key in keys))
        high_ids = {high: high_id for high_id, high in enumerate(self._highs)}
        self._high_ids = [high_ids[_split_words(key >> 32)] for key in keys]
        self._prefix_bits_cache: dict[int, bytes] = {}

    def squares(self, index: int, others: Sequence[int]) -> list[int]:
        """The squared distances from an address to others, in their order. To itself it is 128 squared."""
        low, lows, squares = self._lows[index], self._lows, _SQUARES
        if len(self._highs) == 1:
            return [squares[(lows[other] ^ low).bit_length()] for other in others]
        bits, high_ids = self._differing_prefix_bits(self._high_ids[index]), self._high_ids
        return [squares[bits[high_ids[other]] + (lows[other] ^ low).bit_length()] for other in others]

    def total(self, index: int, others: Sequence[int]) -> int:
        """The sum of the squared distances from an address to others."""
        return sum(self.squares(index, others))

    def lower_bound(self) -> int:
        """A lower bound for the squared distance of any two of these addresses."""
        columns = (*zip(*self._highs, strict=True), self._lows)
        return _SQUARES[
            sum(reduce(or_, (word ^ words[0] for word in words), 0).bit_length() for words in columns)
        ]

    def _differing_prefix_bits(self, high_id: int) -> bytes:
        """Compare one prefix (three words) with every other: the number of bits after the equal ones."""
        if high_id not in self._prefix_bits_cache:
            first, second, third = self._highs[high_id]
            self._prefix_bits_cache[high_id] = bytes(
                (a ^ first).bit_length() + (b ^ second).bit_length() + (c ^ third).bit_length()
                for a, b, c in self._highs
            )
        return self._prefix_bits_cache[high_id]


def _split_words(high: int) -> tuple[int, int, int]:
    return high >> 64, high >> 32 & _WORD, high & _WORD
