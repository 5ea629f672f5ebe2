# SPDX-License-Identifier: GPL-3.0-or-later
"""The result of one round of `./dev bench programs`, and the tables of all rounds."""

from __future__ import annotations

import collections
import statistics
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from benchmarks import figures
from ctdbpy.lab.clients.programs import Outcome, Report
from ctdbpy.lab.clients.programs.worker import AFFECTED, OTHER, THIRD
from ctdbpy.lab.clients.programs.workload import PROBES

#: In the order of their addresses.
SIDES: Final = (AFFECTED, OTHER, THIRD)
LEGEND: Final = """\
A cell has the errors, the cases of wrong data, and the longest step of any program: the median of the rounds,
and their maximum. A bystander is at a node whose addresses have not changed."""


@dataclass(frozen=True, slots=True)
class Round:
    """`before` and `after`: the node of each address. `involved`: see `Scene`. `crashes`: of the storage."""

    daemon: str
    title: str
    report: Report
    before: Sequence[str | None]
    after: Sequence[str | None]
    involved: set[str]
    outage_s: float | None
    crashes: Sequence[str]

    @property
    def protocols(self) -> list[str]:
        return list(dict.fromkeys(each.job.protocol for each in self.report.outcomes))

    def programs(self, protocol: str, side: str) -> list[Outcome]:
        """Return the outcomes of one mount, without the probes and the programs that cannot run there."""
        return [
            each
            for each in self.report.outcomes
            if each.job[:2] == (protocol, side) and each.job.program not in PROBES and not each.cannot_run
        ]

    def probes(self, protocol: str, probe: str) -> list[Outcome]:
        """Return the outcomes of a probe at the nodes whose addresses have not changed."""
        changed = {
            node for move in zip(self.before, self.after, strict=True) if move[0] != move[1] for node in move
        }
        sides = [
            side for side, node in zip(SIDES, self.after, strict=True) if node not in changed | self.involved
        ]
        return [
            each
            for each in self.report.outcomes
            if (each.job.protocol, each.job.program) == (protocol, probe) and each.job.side in sides
        ]

    def record(self, flavour: str) -> None:
        """Hand the figures to `./dev bench page`. A round without a bystander has none for it."""
        for protocol in self.protocols:
            if affected := self.programs(protocol, AFFECTED):
                figures.record(f"{self.title} {protocol}", flavour, self._harm(protocol, affected))
            for probe in PROBES:
                if waits_s := [each.wait_s for each in self.probes(protocol, probe)]:
                    figures.record(f"{self.title} {protocol} {probe}", flavour, {"wait_s": max(waits_s)})

    def _harm(self, protocol: str, affected: Sequence[Outcome]) -> dict[str, float]:
        """Errors and wrong data count at both addresses. Wrong data of `holder` is a lost lock."""
        both = [*affected, *self.programs(protocol, OTHER)]
        return {
            "wait_s": max(each.wait_s for each in affected),
            "still_waits": any(each.still_waits for each in affected),
            "errors": sum(len(each.errors) for each in both),
            "locks_lost": sum(len(each.wrong_data) for each in both if each.job.program == "holder"),
            "wrong_data": sum(len(each.wrong_data) for each in both if each.job.program != "holder"),
        }

    def lines(self) -> Iterator[str]:
        """Describe the round."""
        places = (
            f"{side} {old}" if old == new else f"{side} {old} -> {new}"
            for side, old, new in zip(SIDES, self.before, self.after, strict=True)
        )
        yield f"clients: {', '.join(places)}"
        if self.outage_s is not None:
            yield f"the address serves again after {self.outage_s:.1f} s"
        yield from (f"CRASH: {each}" for each in self.crashes)
        for protocol in self.protocols:
            for side in (AFFECTED, OTHER):
                if outcomes := self.programs(protocol, side):
                    steps = sum(each.steps for each in outcomes)
                    yield f"{protocol} {side}: {steps} steps; waits in s: {_waits(outcomes)}"
            if outcomes := [each for probe in PROBES for each in self.probes(protocol, probe)]:
                yield f"{protocol} bystander: waits in s: {_waits(outcomes)}"
        for problem, count in collections.Counter(self.report.problems).items():
            yield problem if count == 1 else f"{problem} ({count} times)"


def tables(rounds: Sequence[Round]) -> str:
    """Sum the rounds up by event and protocol, with each daemon's row below the other's."""
    groups = collections.defaultdict(list)
    for each in rounds:
        groups[each.title, each.daemon].append(each)
    rows = [
        ["event", "protocol", "daemon", "rounds", "affected node", "other node", "bystander's open", "lock"]
    ]
    notes = []
    for title in dict.fromkeys(each.title for each in rounds):
        daemons = {daemon: group for (event, daemon), group in groups.items() if event == title}
        for protocol in dict.fromkeys(name for each in rounds for name in each.protocols):
            for daemon, group in daemons.items():
                if protocol in group[0].protocols:
                    rows.append([title, protocol, daemon, str(len(group)), *_cells(group, protocol)])
        for daemon, group in daemons.items():
            if outages := [f"{each.outage_s:.1f}" for each in group if each.outage_s is not None]:
                notes.append(f"{title}, {daemon}: the address serves again after {', '.join(outages)} s")
    notes.append(f"crashes of the storage's servers: {sum(len(each.crashes) for each in rounds)}")
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
    return "\n".join([*lines, "", *notes])


def _cells(rounds: Sequence[Round], protocol: str) -> Iterator[str]:
    def of_rounds(choose: Callable[[Round, str, str], list[Outcome]], word: str) -> list[list[Outcome]]:
        return [outcomes for each in rounds if (outcomes := choose(each, protocol, word))]

    for side in (AFFECTED, OTHER):
        groups = of_rounds(Round.programs, side)
        errors = sum(len(each.errors) for group in groups for each in group)
        wrong = sum(len(each.wrong_data) for group in groups for each in group)
        yield f"{errors} errors, {wrong} wrong, {_longest(groups)}" if groups else "-"
    for probe in PROBES:
        groups = of_rounds(Round.probes, probe)
        yield _longest(groups) if groups else "-"


def _longest(groups: Sequence[Sequence[Outcome]]) -> str:
    waits = [max(each.wait_s for each in group) for group in groups]
    text = f"{statistics.median(waits):.1f} s" + (f" ({max(waits):.1f})" if len(waits) > 1 else "")
    return f"{text}, still waits" if any(each.still_waits for group in groups for each in group) else text


def _waits(outcomes: Sequence[Outcome]) -> str:
    longest: dict[str, float] = {}
    for each in outcomes:
        longest[each.job.program] = max(each.wait_s, longest.get(each.job.program, 0.0))
    return ", ".join(f"{program} {wait_s:.1f}" for program, wait_s in longest.items())
