# SPDX-License-Identifier: GPL-3.0-or-later
"""Virtual time, the order of events, and randomness.

All random numbers come from one seed, so the same seed gives the same trace, byte for byte.
"""

from __future__ import annotations

import hashlib
import heapq
from collections.abc import Callable
from random import Random
from typing import Final

START_S: Final = 1000.0
STEPS_MAX: Final = 5_000_000
#: With `slow_when_idle`: for how long after each line of the trace clients work at their full pace, and
#: how many times longer their pauses are otherwise, up to which time.
BUSY_S: Final = 0.03
IDLE_SLOWDOWN: Final = 20
IDLE_PAUSE_S_MAX: Final = 1.0


class World:
    """A clock, a queue of scheduled calls, one source of random numbers, and the trace of the run."""

    def __init__(self, seed: int, *, slow_when_idle: bool = False) -> None:
        """slow_when_idle: clients are slow while nothing happens, so that runs need less CPU time."""
        self.seed = seed
        self.random = Random(seed)
        self.now_s = START_S
        self.trace: list[str] = []
        #: Number of boots of all machines so far.
        self.boots = 0
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self._slow_when_idle = slow_when_idle
        self._busy_until_s = 0.0
        self._fault_s = 0.0

    def later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Schedule a call after this time."""
        self._count += 1
        heapq.heappush(self._queue, (self.now_s + max(seconds, 0.0), self._count, callback))

    def log(self, text: str) -> None:
        """Add a line to the trace."""
        self.trace.append(f"{self.now_s - START_S:10.6f} {text}")
        self._busy_until_s = self.now_s + BUSY_S

    def pause_s(self, seconds: float) -> float:
        """How long a client pauses now, if it does for `seconds` at its full pace."""
        if not self._slow_when_idle or self.now_s < self._busy_until_s:
            return seconds
        idle_s = min(seconds * IDLE_SLOWDOWN, IDLE_PAUSE_S_MAX)
        if self.now_s < self._fault_s:
            # Each client wakes at another moment shortly before the fault.
            idle_s = min(idle_s, self._fault_s - seconds * IDLE_SLOWDOWN % BUSY_S - self.now_s)
        return max(seconds, idle_s)

    def run_to_fault(self, seconds: float) -> None:
        """As `run`. At its end clients work at their full pace, so that a fault meets records that move."""
        self._fault_s = self.now_s + seconds
        self.run(seconds)

    def run(self, seconds: float) -> None:
        """Let this time pass, and make the calls scheduled in it."""
        end_s = self.now_s + seconds
        for _ in range(STEPS_MAX):
            if not self._queue or self._queue[0][0] > end_s:
                self.now_s = end_s
                return
            when_s, _count, callback = heapq.heappop(self._queue)
            self.now_s = max(self.now_s, when_s)
            callback()
        raise AssertionError(f"{STEPS_MAX} calls were made within {seconds} s: the cluster does not converge")

    def advance(self) -> None:
        """Let time pass until the next call is due, but do not make it."""
        self.now_s = max(self.now_s, self._queue[0][0])

    def step(self) -> None:
        """Make the next call."""
        self.advance()
        heapq.heappop(self._queue)[2]()

    def run_until(self, condition: Callable[[], bool], timeout_s: float, step_s: float = 0.05) -> bool:
        """Let time pass until `condition` returns True. Returns False if that takes longer than the limit."""
        end_s = self.now_s + timeout_s
        while not condition():
            if self.now_s >= end_s:
                return False
            self.run(step_s)
        return True

    @property
    def digest(self) -> str:
        """A hash of the trace. Two runs with the same digest went the same way."""
        return hashlib.sha256("\n".join(self.trace).encode()).hexdigest()
