# SPDX-License-Identifier: GPL-3.0-or-later
"""The result of a run: a verdict, the results of all tests, and what was tested. It is kept as JSON."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any, Final, Self

from ctdbpy.admin.qualify.uses import Use, uses_of

#: Histograms have a logarithmic scale.
_BUCKETS_PER_DECADE: Final = 10
#: The verdict for a use names this many of the tests that it lacks.
_NAMED_MAX: Final = 3


class CheckOutcome(StrEnum):
    """The result of a test. LIMITED: Samba can do without it, or a setting in smb.conf makes up for it."""

    PASSED = "passed"
    FAILED = "failed"
    LIMITED = "limited"
    NOT_TESTED = "not tested"


class QualifyVerdict(StrEnum):
    """NOT_TESTED: nothing has failed, but something that a cluster needs was not tested."""

    QUALIFIED = "qualified"
    NOT_QUALIFIED = "not qualified"
    NOT_TESTED = "not tested"


@dataclass(frozen=True, slots=True)
class Distribution:
    """A histogram of durations. `bars`: (log10 of the milliseconds * `_BUCKETS_PER_DECADE`, count)."""

    count: int
    median_ms: float
    p99_ms: float
    max_ms: float
    bars: tuple[tuple[int, int], ...]

    @classmethod
    def of(cls, times_ms: Sequence[float]) -> Self:
        """Summarize times. There has to be at least one."""
        ordered = sorted(times_ms)
        bars = Counter(math.floor(math.log10(max(each, 1e-4)) * _BUCKETS_PER_DECADE) for each in ordered)
        last = len(ordered) - 1
        median, p99 = ordered[last // 2], ordered[math.ceil(last * 0.99)]
        return cls(
            len(ordered), _round(median), _round(p99), _round(ordered[-1]), tuple(sorted(bars.items()))
        )

    def edges_ms(self) -> Iterator[tuple[float, int]]:
        """Each bar as its lower edge in milliseconds, and how many are in it."""
        for bar, count in self.bars:
            yield 10 ** (bar / _BUCKETS_PER_DECADE), count


def _round(number: float) -> float:
    return float(f"{number:.3g}")


@dataclass(frozen=True, slots=True)
class CheckResult:
    """What one test has found. `counts`: whether the verdict depends on it.

    rules_out: the uses that a failure makes unsafe, if the test has found out more than `uses_of` says.
    """

    name: str
    title: str
    outcome: CheckOutcome
    text: str = ""
    repair: str = ""
    counts: bool = True
    seconds: float = 0.0
    figures: Mapping[str, float] = field(default_factory=dict)
    distributions: Mapping[str, Distribution] = field(default_factory=dict)
    pairs: Mapping[str, Mapping[str, float]] = field(default_factory=dict)
    advice: Mapping[str, str] = field(default_factory=dict)
    rules_out: tuple[str, ...] = ()

    def outcome_for(self, use: Use) -> CheckOutcome | None:
        """What this result means for a use. None if it means nothing."""
        if self.rules_out:
            return CheckOutcome.FAILED if use in self.rules_out else None
        is_skipped = self.outcome is CheckOutcome.NOT_TESTED and not self.counts
        return None if is_skipped or use not in uses_of(self.name) else self.outcome


@dataclass(frozen=True, slots=True)
class UseVerdict:
    """The verdict for one use, and the names of the tests that matter for it and have not passed."""

    verdict: QualifyVerdict
    failed: tuple[str, ...]
    not_tested: tuple[str, ...]
    limited: tuple[str, ...]

    @property
    def reasons(self) -> str:
        """Those tests in words."""
        # One lost node leaves most tests untested.
        missing = self.not_tested[:_NAMED_MAX] + ("others",) * (len(self.not_tested) > _NAMED_MAX)
        lists = {"failed": self.failed, "lacks": missing, "limited by": self.limited}
        return "; ".join(f"{word} {', '.join(names)}" for word, names in lists.items() if names)


@dataclass(frozen=True, slots=True)
class NodeInfo:
    """A node as it was when it was tested."""

    pnn: int
    name: str
    address: str
    versions: Mapping[str, str] = field(default_factory=dict)
    mount: Mapping[str, str] = field(default_factory=dict)

    @property
    def facts(self) -> dict[str, str]:
        return {**self.versions, **{f"mount {name}": value for name, value in self.mount.items()}}


@dataclass(frozen=True, slots=True)
class Report:
    """One run. `tested_at`: seconds since 1970. `is_whole`: the user selected all tests."""

    path: str
    tested_at: float
    seconds: float
    pace: str
    is_whole: bool
    nodes: tuple[NodeInfo, ...]
    results: tuple[CheckResult, ...]

    @property
    def verdict(self) -> QualifyVerdict:
        outcomes = {each.outcome for each in self.results if each.counts}
        if CheckOutcome.FAILED in outcomes:
            return QualifyVerdict.NOT_QUALIFIED
        return (
            QualifyVerdict.NOT_TESTED
            if CheckOutcome.NOT_TESTED in outcomes or not self.results
            else QualifyVerdict.QUALIFIED
        )

    def verdict_for(self, use: Use) -> UseVerdict:
        """The verdict by the tests that matter for this use."""
        outcomes = [(each.name, found) for each in self.results if (found := each.outcome_for(use))]
        failed, not_tested, limited = (
            tuple(dict.fromkeys(name for name, found in outcomes if found is wanted))
            for wanted in (CheckOutcome.FAILED, CheckOutcome.NOT_TESTED, CheckOutcome.LIMITED)
        )
        if failed:
            verdict = QualifyVerdict.NOT_QUALIFIED
        else:
            verdict = QualifyVerdict.NOT_TESTED if not_tested or not outcomes else QualifyVerdict.QUALIFIED
        return UseVerdict(verdict, failed, not_tested, limited)

    @property
    def advice(self) -> dict[str, str]:
        """Settings for smb.conf. A setting with several values has them all."""
        found: dict[str, str] = {}
        for name, value in (pair for each in self.results for pair in each.advice.items()):
            words = [*found.get(name, "").split(), *value.split()]
            found[name] = " ".join(dict.fromkeys(words)) if name == "vfs objects" else value
        return found

    def with_outcome(self, outcome: CheckOutcome) -> list[CheckResult]:
        return [each for each in self.results if each.outcome is outcome]

    def as_data(self) -> dict[str, Any]:
        """The report as JSON data. `from_data` reads it again."""
        uses = {use.value: asdict(self.verdict_for(use)) for use in Use}
        return {"verdict": self.verdict.value, "uses": uses, **asdict(self), "smb_conf": self.advice}

    @classmethod
    def from_data(cls, data: Mapping[str, Any]) -> Self:
        """Read a report of this release or another one. Raises KeyError, TypeError or ValueError."""
        return cls(
            **{name: data[name] for name in ("path", "tested_at", "seconds", "pace", "is_whole")},
            nodes=tuple(NodeInfo(**_known_fields(NodeInfo, each)) for each in data["nodes"]),
            results=tuple(_parse_result(each) for each in data["results"]),
        )


def _parse_result(data: Mapping[str, Any]) -> CheckResult:
    fields = _known_fields(CheckResult, data)
    fields["outcome"] = CheckOutcome(fields["outcome"])
    fields["rules_out"] = tuple(fields.get("rules_out", ()))
    fields["distributions"] = {
        name: Distribution(**{**_known_fields(Distribution, each), "bars": tuple(map(tuple, each["bars"]))})
        for name, each in fields.get("distributions", {}).items()
    }
    return CheckResult(**fields)


def _known_fields(kind: type[Any], data: Mapping[str, Any]) -> dict[str, Any]:
    """Leave out fields that a later release has added."""
    return {name: data[name] for name in kind.__dataclass_fields__ if name in data}


# -- comparing ----------------------------------------------------------------------------------------

#: A figure that differs by less than this fraction has not changed.
_RELATIVE_TOLERANCE: Final = 0.25


@dataclass(frozen=True, slots=True)
class ReportDifference:
    """Something that differs between two runs. `subject` is a test, or a node and what differs there."""

    subject: str
    before: str
    after: str


def compare(before: Report, after: Report) -> list[ReportDifference]:
    """What has changed: versions and mounts, results, and figures that differ clearly."""
    return [
        *_differences(_node_facts(before), _node_facts(after)),
        *_differences(_outcomes(before), _outcomes(after)),
        *_changed_figures(before, after),
    ]


def _node_facts(report: Report) -> dict[str, str]:
    return {f"node {node.pnn}: {name}": value for node in report.nodes for name, value in node.facts.items()}


def _outcomes(report: Report) -> dict[str, str]:
    return {each.name: each.outcome.value for each in report.results}


def _differences(before: Mapping[str, str], after: Mapping[str, str]) -> Iterator[ReportDifference]:
    for name in dict.fromkeys([*before, *after]):
        if before.get(name) != after.get(name):
            yield ReportDifference(name, before.get(name, "none"), after.get(name, "none"))


def _changed_figures(before: Report, after: Report) -> Iterator[ReportDifference]:
    old = dict(_figures(before.results))
    for name, value in _figures(after.results):
        known = old.get(name)
        if known is not None and abs(value - known) > _RELATIVE_TOLERANCE * max(abs(value), abs(known)):
            yield ReportDifference(name, f"{known:g}", f"{value:g}")


def _figures(results: Iterable[CheckResult]) -> Iterator[tuple[str, float]]:
    for each in results:
        yield from ((f"{each.name}: {name}", value) for name, value in each.figures.items())
        for name, times in each.distributions.items():
            yield f"{each.name}: {name}, median ms", times.median_ms
