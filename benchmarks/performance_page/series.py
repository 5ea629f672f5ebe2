# SPDX-License-Identifier: GPL-3.0-or-later
"""Looks figures up in the samples of one run."""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from benchmarks.figures import Sample
from benchmarks.performance_page.errors import PageError


@dataclass(frozen=True, slots=True)
class Series:
    """The rounds of one column on one subject. A figure that is missing raises `PageError`."""

    run: str
    samples: Sequence[Sample]
    subject: str
    column: str

    @property
    def rounds(self) -> list[Sample]:
        return [each for each in self.samples if (each.subject, each.column) == (self.subject, self.column)]

    def values(self, metric: str) -> list[float]:
        """Return the figure of each round."""
        values = [float(each) for each in self._find(metric)]
        if not all(map(math.isfinite, values)):
            raise self._missing(metric)
        return values

    def median(self, metric: str) -> float:
        return statistics.median(self.values(metric))

    def ratio(self, metric: str, reference: Series) -> float:
        """Return the median of this figure divided by the reference's figure of the same round."""
        pairs = zip(self.values(metric), reference.values(metric), strict=True)
        return statistics.median(own / other for own, other in pairs)

    def text(self, metric: str) -> str:
        return str(self._find(metric)[0])

    def _find(self, metric: str) -> list[float | str]:
        if not self.rounds or any(metric not in each.values for each in self.rounds):
            raise self._missing(metric)
        return [each.values[metric] for each in self.rounds]

    def _missing(self, metric: str) -> PageError:
        return PageError(
            f"cannot write the page: '{self.run}' has no '{metric}' of '{self.column}' for '{self.subject}'; "
            f"repeat it with --again {self.run}"
        )


#: Gets the name of a run, a subject and a column.
Find = Callable[[str, str, str], Series]
