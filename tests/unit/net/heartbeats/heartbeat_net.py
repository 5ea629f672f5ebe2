# SPDX-License-Identifier: GPL-3.0-or-later
"""Nodes that exchange heartbeats on virtual time, for the tests of heartbeats."""

from __future__ import annotations

import heapq
import itertools
import random
from collections import deque
from collections.abc import Callable

from ctdbpy.net.heartbeats.notices import Event
from ctdbpy.net.heartbeats.protocol import Heartbeats

MS = 1000
S = 1_000_000
NOBODY = 0xFFFFFFFF
START_US = 1000 * S

boots = itertools.count(1)


class Net:
    """Nodes that hear each other over a network with delays and losses. Each has its own clock."""

    def __init__(self, count: int, *, seed: int = 0) -> None:
        self.random = random.Random(seed)
        self.now_us = START_US
        self.offsets = [pnn * 77 * S for pnn in range(count)]
        self.nodes = [self.born(pnn, count) for pnn in range(count)]
        self.events: list[list[Event]] = [[] for _ in self.nodes]
        #: Notices of refused heartbeats, apart from the others: a few are late in any test.
        self.refused: list[list[Event]] = [[] for _ in self.nodes]
        self.linked: list[set[int]] = [
            {other for other in range(count) if other != pnn} for pnn in range(count)
        ]
        self.awake_us = [0] * count
        self.moving: list[tuple[int, int, int, int, bytes, bool]] = []
        self.cut: set[tuple[int, int]] = set()
        #: Only datagrams are lost on these ways: the links stand.
        self.blocked: set[tuple[int, int]] = set()
        #: False for daemons of a release that sends no heartbeats over the links.
        self.carries = True
        self.carried = 0
        #: The datagrams that a stranger on the network can read.
        self.wire: deque[tuple[int, int, bytes]] = deque(maxlen=100)
        self.loss = 0.0
        #: Each way takes `way_us`, and by chance up to `delay_us` more.
        self.way_us = 0
        self.delay_us = 100
        self.progressing = [True] * count
        self.numbers = itertools.count(1)
        self.watch: Callable[[], None] = lambda: None

    def born(self, pnn: int, count: int, *, fips_only: bool = False) -> Heartbeats:
        heartbeats = Heartbeats(pnn, next(boots), fips_only=fips_only)
        heartbeats.set_peers(tuple(range(count)))
        return heartbeats

    def clock(self, pnn: int) -> int:
        return self.now_us + self.offsets[pnn]

    def tell(
        self, pnn: int, needed: int = 1, leader: int = NOBODY, *, still: bool = False, keeps: bool = False
    ) -> None:
        self.nodes[pnn].update(needed, leader, tuple(sorted(self.linked[pnn])), still, 7, keeps)

    def tell_all(self, needed: int = 1) -> None:
        for pnn in range(len(self.nodes)):
            self.tell(pnn, needed)

    def link(self, first: int, second: int, stands: bool) -> None:
        for one, other in ((first, second), (second, first)):
            (self.linked[one].add if stands else self.linked[one].discard)(other)
            self.tell(one)

    def holds(self, pnn: int) -> bool:
        until_us = self.nodes[pnn].serve_until_us
        return until_us == 0 or self.clock(pnn) < until_us

    def run(self, us: int) -> None:
        """Let time pass, tick by tick and datagram by datagram."""
        end_us = self.now_us + us
        while True:
            due = [max(self.due_us(pnn), self.awake_us[pnn]) for pnn in range(len(self.nodes))]
            next_us = min(*due, self.moving[0][0] if self.moving else end_us, end_us)
            self.now_us = max(self.now_us, next_us)
            if self.now_us >= end_us:
                return
            while self.moving and self.moving[0][0] <= self.now_us:
                self._deliver()
            for pnn in range(len(self.nodes)):
                if max(self.due_us(pnn), self.awake_us[pnn]) <= self.now_us:
                    self._tick(pnn)

    def due_us(self, pnn: int) -> int:
        return self.nodes[pnn].deadline_us - self.offsets[pnn]

    def _deliver(self) -> None:
        _at_us, _number, source, target, data, by_link = heapq.heappop(self.moving)
        if self.awake_us[target] > self.now_us:
            # The datagram waits in the socket.
            at_us = self.awake_us[target]
            heapq.heappush(self.moving, (at_us, next(self.numbers), source, target, data, by_link))
            return
        self.nodes[target].receive(self.clock(target), source, data, by_link)
        self._take(target)

    def _tick(self, pnn: int) -> None:
        if self.progressing[pnn]:
            self.nodes[pnn].progress(self.clock(pnn), self.now_us & 0xFFFFFFFF)
        self.nodes[pnn].tick(self.clock(pnn))
        self._take(pnn)

    def _take(self, pnn: int) -> None:
        for target, data in self.nodes[pnn].pop_datagrams():
            self.wire.append((pnn, target, data))
            if (pnn, target) in self.cut | self.blocked or self.random.random() < self.loss:
                continue
            at_us = self.now_us + self.way_us + self.random.randint(0, self.delay_us)
            heapq.heappush(self.moving, (at_us, next(self.numbers), pnn, target, data, False))
        for target, data in self.nodes[pnn].pop_tunneled():
            self.carried += 1
            # TCP needs acknowledgements: a link that is cut in one direction soon carries nothing.
            if self.carries and not {(pnn, target), (target, pnn)} & self.cut and target in self.linked[pnn]:
                at_us = self.now_us + self.way_us + self.random.randint(0, 10 * self.delay_us)
                while self.random.random() < self.loss:
                    # TCP sends it again.
                    at_us += 200 * MS
                heapq.heappush(self.moving, (at_us, next(self.numbers), pnn, target, data, True))
        for event in self.nodes[pnn].pop_events():
            if event[0] == "refused":
                self.refused[pnn].append(event)
                continue
            if event[0] == "blocked" and not event[2] and not self.port_events(pnn):
                # This event is expected.
                continue
            self.events[pnn].append(event)
            self.watch()

    def sights(self, pnn: int, other: int) -> list[str]:
        return [event[2] for event in self.events[pnn] if event[0] == "seen" and event[1] == other]

    def port_events(self, pnn: int) -> list[Event]:
        return [event for event in self.events[pnn] if event[0] == "blocked"]

    def kinds(self, pnn: int) -> list[str]:
        return [event[0] for event in self.events[pnn]]
