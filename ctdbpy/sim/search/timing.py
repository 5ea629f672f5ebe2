# SPDX-License-Identifier: GPL-3.0-or-later
"""What the search puts in the place of random numbers."""

from __future__ import annotations

from random import Random
from typing import Any

from ctdbpy.sim.machine.network import RETRANSMISSION_S


class Timing(Random):
    """Gives each duration of the simulator its shortest value, except for those that the search delays.

    The simulator asks for a duration for each packet, datagram, notice of a guard, job of a worker, write to
    a disk and answer of the lock. It keeps the order within a connection itself, so each result is an order
    that can really happen.
    """

    def __init__(self) -> None:
        super().__init__(0)
        #: The range of each duration that was asked for. Its index is the duration's number.
        self.ranges: list[tuple[float, float]] = []
        #: Numbers of the durations that get their longest value.
        self.late: set[int] = set()
        #: Numbers of the durations that are as long as a retransmission of TCP.
        self.resent: set[int] = set()
        self._ids = 0

    def uniform(self, a: float, b: float) -> float:
        """The next duration."""
        if a == b:
            return a
        number = len(self.ranges)
        self.ranges.append((a, b))
        return b if number in self.late else RETRANSMISSION_S if number in self.resent else a

    def expovariate(self, lambd: float = 1.0) -> float:
        """The mean."""
        return 1 / lambd

    def randrange(self, start: int, *_range: Any, **_named: Any) -> int:
        """A new id, such as a guard needs."""
        self._ids += 1
        return start + self._ids

    def choice(self, seq: Any) -> Any:
        """The only item."""
        (only,) = seq
        return only

    def random(self) -> float:
        """Fail: the search would not know of this choice."""
        raise AssertionError("the search has no random numbers")

    def getrandbits(self, _k: int, /) -> int:
        """Fail, as `random` does."""
        return int(self.random())
