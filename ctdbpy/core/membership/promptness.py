# SPDX-License-Identifier: GPL-3.0-or-later
"""Measures how often the other nodes answer late, which shows lost packets and repeated pauses alike.

Heartbeats show neither: only an unbroken silence counts for them.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import Final

from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.state import State
from ctdbpy.wire.controls import Control

#: TCP repeats a lost packet after 0.2 s at the earliest.
LATE_S: Final = 0.15
#: Of the last WINDOW answers, a prompt node has given at most PROMPT_MAX late, and a slow one SLOW_MIN.
WINDOW, PROMPT_MAX, SLOW_MIN = 30, 1, 7
#: One pause makes many answers in a row late. So a slow node has been late at this many separate times.
TIMES_MIN: Final = 3
#: A node is still late if one of so many last answers was.
RECENT: Final = 4


@dataclass(slots=True)
class _Ping:
    sent_s: float
    answered_s: float | None = None


class Promptness:
    def __init__(self, state: State, routing: ControlRouter) -> None:
        self._state = state
        self._routing = routing
        self._pings: dict[int, deque[_Ping]] = {}
        self._is_prompt: dict[int, bool] = {}

    def measure(self, peers: list[int]) -> dict[int, bool]:
        """Ping these nodes. Returns whether each has been prompt until now, if that is clear."""
        self._pings = {pnn: self._pings.get(pnn, deque(maxlen=WINDOW)) for pnn in peers}
        self._is_prompt = {pnn: found for pnn in peers if (found := self._evaluate(pnn)) is not None}
        for pnn, pings in self._pings.items():
            pings.append(ping := _Ping(self._state.now_s))
            self._routing.call(pnn, Control.GET_PNN).when_done(partial(self._on_answer, ping))
        return self._is_prompt

    def is_still_late(self, pnn: int) -> bool:
        """Whether a node's last answers show lateness. For this node itself, those of any peer count."""
        peers = list(self._pings) if pnn == self._state.pnn else [pnn]
        return any(self._late_answers(each, RECENT) for each in peers)

    def _late_answers(self, pnn: int, count: int) -> list[float]:
        """Return when the late ones of the last `count` pings were answered; now, if they still wait."""
        last = list(self._pings.get(pnn, ()))[-count:]
        pings = [(each.sent_s, each.answered_s or self._state.now_s) for each in last]
        return [answered_s for sent_s, answered_s in pings if answered_s - sent_s > LATE_S]

    def _on_answer(self, ping: _Ping) -> None:
        ping.answered_s = self._state.now_s

    def _evaluate(self, pnn: int) -> bool | None:
        if len(self._pings[pnn]) < WINDOW:
            return None
        late = self._late_answers(pnn, WINDOW)
        if len(late) <= PROMPT_MAX:
            return True
        times = 1 + sum(later - earlier > LATE_S for earlier, later in pairwise(late))
        is_slow = len(late) >= SLOW_MIN and times >= TIMES_MIN
        # With few samples the count varies much, so a slow node stays so until it is nearly prompt.
        return False if is_slow or (self._is_prompt.get(pnn) is False and 2 * len(late) > SLOW_MIN) else None
