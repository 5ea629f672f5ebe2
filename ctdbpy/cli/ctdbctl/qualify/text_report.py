# SPDX-License-Identifier: GPL-3.0-or-later
"""Reports of `ctdbctl qualify` as text."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime

from ctdbpy.admin.qualify.report import Change, Outcome, Report, Result, Verdict
from ctdbpy.cli.ctdbctl.framework import tables
from ctdbpy.cli.ctdbctl.framework.session import paint, terminal_width


def text_of(report: Report) -> str:
    """The verdict first, then what to do, then all tests."""
    notable = [*_notable(report)]
    parts = [f"{headline(report)}\n"]
    # Tests with the same problem, such as a lost node, share a line.
    together: dict[tuple[Outcome, str, str], list[str]] = {}
    for each in notable:
        together.setdefault((each.outcome, each.text, each.repair), []).append(each.title)
    for (outcome, text, repair), titles in together.items():
        parts.append(f"{outcome.upper()}: {'; '.join(titles)}: {text}\n")
        parts += [f"    repair: {repair}\n"] if repair else []
    rows = [
        {
            "test": each.name,
            "result": each.outcome.value,
            "found": "see above" if each in notable else each.text,
        }
        for each in report.results
    ]
    parts.append(f"\n{tables.table_text(rows, terminal_width(), paint)}")
    if report.advice:
        lines = "".join(f"    {name} = {value}\n" for name, value in report.advice.items())
        parts.append(f"\nIn smb.conf, for shares on {report.path}:\n{lines}")
    return "".join(parts)


def _notable(report: Report) -> Iterator[Result]:
    """The results that need attention, failures first."""
    yield from report.of(Outcome.FAILED)
    yield from (each for each in report.of(Outcome.NOT_TESTED) if each.counts)
    yield from report.of(Outcome.LIMITED)


def headline(report: Report) -> str:
    """The verdict in one sentence."""
    when = datetime.fromtimestamp(report.tested_at).strftime("%Y-%m-%d %H:%M")
    match report.verdict:
        case Verdict.QUALIFIED:
            text = "qualified" if report.is_whole else "qualified by the tests that were chosen"
        case Verdict.NOT_QUALIFIED:
            text = "NOT QUALIFIED"
        case Verdict.NOT_TESTED:
            text = "NOT TESTED completely; nothing has failed"
    nodes = f"{len(report.nodes)} node{'' if len(report.nodes) == 1 else 's'}"
    return f"{report.path}: {text} ({report.pace} test of {nodes}, {when}, {report.seconds:.0f} s)"


def changes_text(before: Report, after: Report, changes: Sequence[Change]) -> str:
    """What has changed between two reports."""
    head = f"before: {headline(before)}\nnow:    {headline(after)}\n"
    if not changes:
        return f"{head}\nNo version, result or figure has changed.\n"
    rows = [{"what": each.subject, "before": each.before, "now": each.after} for each in changes]
    return f"{head}\n{tables.table_text(rows, terminal_width(), paint)}"
