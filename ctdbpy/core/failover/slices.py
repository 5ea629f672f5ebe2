# SPDX-License-Identifier: GPL-3.0-or-later
"""Long calculations in slices, so that a daemon with many addresses can do other work in between.

Such a calculation is a generator. It yields the amount of work that it has done since the last yield, and
returns its result. One unit of work is a comparison of two addresses, about 0.2 microseconds.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final, TypeVar

from ctdbpy.core.procedures import Runner

T = TypeVar("T")
Sliced = Generator[int, None, T]

#: Units of work in a slice, about 2 ms. The daemon checks its lease between slices; a lease is far longer.
SLICE_BUDGET: Final = 10_000
#: Units of work for decoding or building one address entry, and for sending one request to a node.
DECODE_COST: Final = 10
REQUEST_COST: Final = 150


def run_to_end(work: Sliced[T]) -> T:
    """Run the calculation to its end without a pause."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]


class Slicer:
    """Counts work, and lets the daemon do other things after each slice."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._spent = 0

    async def spend(self, work: int) -> None:
        """Count this much work; pause if the slice is full."""
        self._spent += work
        if self._spent >= SLICE_BUDGET:
            self._spent = 0
            await self._runner.sleep(0)

    async def run(self, work: Sliced[T]) -> T:
        """Run the calculation to its end, with a pause after each slice."""
        while True:
            try:
                done = next(work)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            await self.spend(done)
