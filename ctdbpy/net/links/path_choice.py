# SPDX-License-Identifier: GPL-3.0-or-later
"""Chooses between the two paths to one node, from the results of probes. This module does no I/O."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.policy import rules

#: A path is down after so many failed probes in a row.
FAILURES: Final = rules.SECOND_PATH.limits["failures"]
#: Traffic returns to the first path after so many good probes in a row. It also leaves that path if FAILURES
#: of so many probes have failed there alone, and none on the second path.
SUCCESSES: Final = rules.SECOND_PATH.limits["probes"]


@dataclass(slots=True)
class PathHealth:
    """The numbers of equal results in a row."""

    successes: int = 0
    failures: int = 0

    def add(self, works: bool) -> None:
        self.successes, self.failures = (self.successes + 1, 0) if works else (0, self.failures + 1)

    @property
    def is_down(self) -> bool:
        return self.failures >= FAILURES


@dataclass(slots=True)
class PathChoice:
    """Each node chooses for its own packets. A probe is a round trip, so both leave a one-way cut."""

    first: PathHealth = field(default_factory=PathHealth)
    second: PathHealth = field(default_factory=PathHealth)
    uses_second: bool = False
    #: Whether the first path has lost each of the last probes, since the second path has lost one.
    _losses: deque[bool] = field(default_factory=lambda: deque(maxlen=SUCCESSES))

    @property
    def is_in_doubt(self) -> bool:
        """Whether the next probes may change the choice, so that they should follow soon."""
        is_undecided = any(each.failures and not each.is_down for each in (self.first, self.second))
        return self.uses_second or is_undecided or any(self._losses)

    def add(self, first_works: bool, second_works: bool) -> None:
        """Take the results of one probe of each path."""
        self.first.add(first_works)
        self.second.add(second_works)
        self._losses.append(not first_works)
        if not second_works:
            self._losses.clear()
        if self.uses_second:
            self.uses_second = self.first.successes < SUCCESSES and not self.second.is_down
        else:
            # One answer is not enough: a daemon may have started between the two probes.
            is_cut = self.first.is_down and self.second.successes > 1
            self.uses_second = is_cut or sum(self._losses) >= FAILURES
