# SPDX-License-Identifier: GPL-3.0-or-later
"""Tables that compare daemons: medians of several rounds, ratios within each round, and the wanted ratios."""

from __future__ import annotations

import os
import platform
import statistics
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks.figures import record

REFERENCE = "debian"
DAEMONS = (REFERENCE, "ctdbpy")
#: The column that does the same work without a cluster.
LIMIT = "limit"


@dataclass(frozen=True, slots=True)
class Target:
    """A wanted ratio: `metric` of `column`, divided by that of `reference`, at least or at most `ratio`."""

    column: str
    metric: str
    ratio: float
    at_least: bool = True
    reference: str = REFERENCE

    def verdict(self, ratio: float) -> str:
        """Compare a measured ratio with the wanted one, as a line of text."""
        is_met = ratio >= self.ratio if self.at_least else ratio <= self.ratio
        bound = ">=" if self.at_least else "<="
        of = "" if self.reference == REFERENCE else f" of {self.reference}"
        return (
            f"{self.column} {self.metric}: {ratio:.2f}x{of}, wanted {bound} {self.ratio:g}x: "
            f"{'met' if is_met else 'MISSED'}"
        )


@dataclass(frozen=True, slots=True)
class Bound:
    """The most that `metric` of `column` may be."""

    column: str
    metric: str
    most: float

    def verdict(self, value: float) -> str:
        """Compare a measured figure with the bound, as a line of text."""
        result = "met" if value <= self.most else "MISSED"
        return f"{self.column} {self.metric}: {value:.2f}, wanted <= {self.most:g}: {result}"


class Table:
    """The results of one question, by round, column (a daemon, perhaps with the spin) and metric.

    With a `subject`, each round is also recorded for `./dev bench page`.
    """

    def __init__(self, title: str, targets: Sequence[Target | Bound] = (), *, subject: str = "") -> None:
        self.title = title
        self._subject = subject
        self._targets = targets
        self._rounds: list[dict[str, dict[str, float]]] = []

    def add(self, figures: Mapping[str, Mapping[str, float]]) -> None:
        """Add one round: figures by column and metric."""
        self._rounds.append({column: dict(metrics) for column, metrics in figures.items()})
        if self._subject:
            for column, metrics in figures.items():
                record(self._subject, column, metrics)

    def ratio(self, column: str, metric: str, reference: str = REFERENCE) -> float:
        """Return the median of this column's figure divided by the reference's figure of the same round."""
        return statistics.median(
            each[column][metric] / each[reference][metric] if each[reference][metric] else 0.0
            for each in self._rounds
        )

    def median(self, column: str, metric: str) -> float:
        """Return the median of one figure over all rounds."""
        return statistics.median(each[column][metric] for each in self._rounds)

    def render(self) -> str:
        """Return the table as text."""
        columns = list(self._rounds[0])
        metrics = list(self._rounds[0][columns[0]])
        width = max(14, *(len(metric) + 2 for metric in metrics))
        lines = [self.title, " " * 14 + "".join(f"{metric:>{width}}" for metric in metrics)]
        for column in columns:
            middle = [self.median(column, metric) for metric in metrics]
            lines.append(f"  {column:<12}" + "".join(f"{_figure(value):>{width}}" for value in middle))
        daemons = [column for column in columns if column != LIMIT]
        comparisons = [(f"x {column}", column, REFERENCE) for column in daemons if column != REFERENCE]
        comparisons += [(f"{column}/{LIMIT}", column, LIMIT) for column in daemons]
        for label, column, reference in comparisons:
            if reference in columns:
                ratios = [
                    f"{self.ratio(column, metric, reference):.2f}x" if self.median(reference, metric) else "-"
                    for metric in metrics
                ]
                lines.append(f"  {label:<12}" + "".join(f"{ratio:>{width}}" for ratio in ratios))
        for target in self._targets:
            if target.column not in columns:
                continue
            if isinstance(target, Bound):
                lines.append(f"  {target.verdict(self.median(target.column, target.metric))}")
            elif target.reference in columns:
                lines.append(
                    f"  {target.verdict(self.ratio(target.column, target.metric, target.reference))}"
                )
        return "\n".join(lines)


def _figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 1000 else f"{value:.2f}" if value < 10 else f"{value:.1f}"


class Steal:
    """Processor time, in cores, that the hypervisor has taken away from this machine."""

    def __init__(self) -> None:
        self._began = self._read()

    def cores(self) -> float:
        """Return the mean since this object was made."""
        stolen, at_s = self._read()
        return (stolen - self._began[0]) / max(1e-3, at_s - self._began[1])

    @staticmethod
    def _read() -> tuple[float, float]:
        fields = Path("/proc/stat").read_text(encoding="ascii").split("\n", 1)[0].split()
        return int(fields[8]) / os.sysconf("SC_CLK_TCK"), time.monotonic()


def cpu_model() -> str:
    for line in Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return "unknown processor"


def machine() -> str:
    """Describe this machine in one line."""
    return (
        f"{os.cpu_count()} x {cpu_model()}, Linux {platform.release()}, Python {platform.python_version()}, "
        f"load {os.getloadavg()[0]:.2f} at the beginning"
    )
