# SPDX-License-Identifier: GPL-3.0-or-later
"""Which simulated commit follows which. Each stores its own number in a record, to tell copies apart."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from ctdbpy.sim.workloads.clients import COUNTER
from ctdbpy.wire.records import RecordHeader

LAST_KEY: Final = b"last commit"


class Lineage:
    """All commits, restores and wipes of one run."""

    def __init__(self) -> None:
        self._parents: dict[int, tuple[int, ...]] = {}
        self._wipes: tuple[int, ...] = ()
        #: Those that a client was told are done, in that order.
        self.acknowledged: list[int] = []

    def begin(self, content: Mapping[bytes, bytes], *, is_wipe: bool = False) -> int:
        """A client changes a copy with this content. Returns the number of the change."""
        number = len(self._parents) + 1
        self._parents[number] = self._last(content)
        if is_wipe:
            self._wipes += (number,)
        return number

    def ancestors_of(self, contents: Iterable[Mapping[bytes, bytes]]) -> set[int]:
        """The changes that have led to these copies."""
        ancestors: set[int] = set()
        todo = [number for content in contents for number in self._last(content)]
        while todo:
            if (number := todo.pop()) not in ancestors:
                ancestors.add(number)
                todo += self._parents[number]
        return ancestors

    def _last(self, content: Mapping[bytes, bytes]) -> tuple[int, ...]:
        # An empty copy may stem from any wipe.
        record = content.get(LAST_KEY)
        return self._wipes if record is None else COUNTER.unpack_from(record, RecordHeader.SIZE)
