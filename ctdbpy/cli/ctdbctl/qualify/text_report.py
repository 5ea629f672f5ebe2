# SPDX-License-Identifier: GPL-3.0-or-later
"""Reports of `ctdbctl qualify` as text."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime

from ctdbpy.admin.qualify.report import CheckOutcome, CheckResult, QualifyVerdict, Report, ReportDifference
from ctdbpy.admin.qualify.uses import Use
from ctdbpy.cli.ctdbctl.framework import tables
from ctdbpy.cli.ctdbctl.framework.session import colourize, terminal_width


def format_report(report: Report) -> str:
    """The verdict first, then what to do, the verdict for each use, and all tests."""
    notable = [*_notable_results(report)]
    parts = [f"{headline(report)}\n"]
    # Tests with the same problem, such as a lost node, share a line.
    by_problem: dict[tuple[CheckOutcome, str, str], list[str]] = {}
    for each in notable:
        by_problem.setdefault((each.outcome, each.text, each.repair), []).append(each.title)
    for (outcome, text, repair), titles in by_problem.items():
        parts.append(f"{outcome.upper()}: {'; '.join(titles)}: {text}\n")
        parts += [f"    repair: {repair}\n"] if repair else []
    parts.append(f"\n{''.join(_use_lines(report))}")
    rows = [
        {
            "test": each.name,
            "result": each.outcome.value,
            "found": "see above" if each in notable else each.text,
        }
        for each in report.results
    ]
    parts.append(f"\n{tables.format_table(rows, terminal_width(), colourize)}")
    if report.advice:
        lines = "".join(f"    {name} = {value}\n" for name, value in report.advice.items())
        parts.append(f"\nIn smb.conf, for shares on {report.path}:\n{lines}")
    return "".join(parts)


def _use_lines(report: Report) -> Iterator[str]:
    width = max(len(use.label) for use in Use) + len(":")
    for use in Use:
        found = report.verdict_for(use)
        reasons = f" ({found.reasons})" if found.reasons else ""
        yield f"for {f'{use.label}:':<{width}} {found.verdict}{reasons}\n"


def _notable_results(report: Report) -> Iterator[CheckResult]:
    """The results that need attention, failures first."""
    yield from report.with_outcome(CheckOutcome.FAILED)
    yield from (each for each in report.with_outcome(CheckOutcome.NOT_TESTED) if each.counts)
    yield from report.with_outcome(CheckOutcome.LIMITED)


def headline(report: Report) -> str:
    """The verdict in one sentence."""
    when = datetime.fromtimestamp(report.tested_at).strftime("%Y-%m-%d %H:%M")
    match report.verdict:
        case QualifyVerdict.QUALIFIED:
            text = "qualified" if report.is_whole else "qualified by the tests that were chosen"
        case QualifyVerdict.NOT_QUALIFIED:
            text = "NOT QUALIFIED"
        case QualifyVerdict.NOT_TESTED:
            text = "NOT TESTED completely; nothing has failed"
    nodes = f"{len(report.nodes)} node{'' if len(report.nodes) == 1 else 's'}"
    return f"{report.path}: {text} ({report.pace} test of {nodes}, {when}, {report.seconds:.0f} s)"


def format_changes(before: Report, after: Report, changes: Sequence[ReportDifference]) -> str:
    """What has changed between two reports."""
    head = f"before: {headline(before)}\nnow:    {headline(after)}\n"
    if not changes:
        return f"{head}\nNo version, result or figure has changed.\n"
    rows = [{"what": each.subject, "before": each.before, "now": each.after} for each in changes]
    return f"{head}\n{tables.format_table(rows, terminal_width(), colourize)}"
