# SPDX-License-Identifier: GPL-3.0-or-later
"""Chooses between the two paths to one node, from the results of probes. This module does no I/O."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

#: A path is down after so many failed probes in a row.
FAILURES: Final = 3
#: Traffic returns to the first path after so many good probes in a row, so a lossy one stays unused.
SUCCESSES: Final = 20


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

    def add(self, first_works: bool, second_works: bool) -> None:
        """Take the results of one probe of each path."""
        self.first.add(first_works)
        self.second.add(second_works)
        if self.uses_second:
            self.uses_second = self.first.successes < SUCCESSES and not self.second.is_down
        else:
            # One answer is not enough: a daemon may have started between the two probes.
            self.uses_second = self.first.is_down and self.second.successes > 1
