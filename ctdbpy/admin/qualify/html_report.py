# SPDX-License-Identifier: GPL-3.0-or-later
"""The report as one web page for a vendor, with histograms of all distributions and a matrix of all pairs."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from html import escape
from math import log10
from typing import Final

from ctdbpy.admin.qualify.report import CheckOutcome, CheckResult, Distribution, QualifyVerdict, Report
from ctdbpy.admin.qualify.uses import Use

_COLOURS: Final = {
    CheckOutcome.PASSED: "good",
    CheckOutcome.FAILED: "bad",
    CheckOutcome.LIMITED: "limited",
    CheckOutcome.NOT_TESTED: "limited",
    QualifyVerdict.QUALIFIED: "good",
    QualifyVerdict.NOT_QUALIFIED: "bad",
}
_STYLE: Final = """
body { font: 15px/1.5 sans-serif; margin: 2em auto; max-width: 68em; padding: 0 1em; color: #1b1b1b }
table { border-collapse: collapse; margin: .5em 0 1.5em } th, td { text-align: left; vertical-align: top;
padding: .25em 1.2em .25em 0; border-bottom: 1px solid #ddd }
.matrix td { text-align: right; padding: .3em .8em }
.good { color: #17702b } .bad { color: #b00020 } .limited { color: #8a5200 } h1 { font-size: 1.6em }
figure { display: inline-block; margin: 0 2em 1.5em 0; vertical-align: top; max-width: 28em }
figcaption { font-size: .9em } svg text { font-size: 11px }
pre { background: #f4f4f4; padding: .8em } td.name { white-space: nowrap }
"""
_WIDTH, _HEIGHT = 420, 150
_AXIS_HEIGHT: Final = 22
#: Times from a microsecond to 100 seconds, as powers of ten of a millisecond.
_FIRST_POWER, _LAST_POWER = -3, 5
#: Of the darkest cell in a matrix.
_OPACITY_MAX: Final = 0.45


def render_html(report: Report) -> str:
    """The page as HTML. It needs no other file and no script."""
    tested_at = datetime.fromtimestamp(report.tested_at, UTC).strftime("%Y-%m-%d %H:%M UTC")
    title = f"{report.path}: {report.verdict}"
    parts = [
        '<!DOCTYPE html>\n<html lang="en"><head><meta charset="utf-8">',
        f"<title>{escape(title)}</title><style>{_STYLE}</style></head><body>",
        f'<h1 class="{_COLOURS.get(report.verdict, "limited")}">{escape(title)}</h1>',
        f"<p>{len(report.results)} tests, {report.pace}, in {report.seconds:.0f} s on {tested_at}.</p>",
        _uses(report),
        _results(report.results),
        *_smb_conf(report.advice),
        "<h2>Nodes</h2>",
        _nodes(report),
        "<h2>Latencies</h2>",
        *(_histogram(name, each) for result in report.results for name, each in result.distributions.items()),
        "<h2>Pairs of nodes</h2>",
        *(_matrix(name, pairs) for result in report.results for name, pairs in result.pairs.items()),
        "</body></html>\n",
    ]
    return "\n".join(parts)


def _nodes(report: Report) -> str:
    """Versions and mounts at the time of the test: a column for each node."""
    columns = [{"address": node.address, **node.facts} for node in report.nodes]
    rows = [
        (name, *(each.get(name, "") for each in columns))
        for name in dict.fromkeys(name for each in columns for name in each)
    ]
    return _table(("", *(f"Node {node.pnn} {node.name}" for node in report.nodes)), rows)


def _uses(report: Report) -> str:
    lines = ["<tr><th>Use</th><th>Verdict</th><th>Tests</th></tr>"]
    for use in Use:
        found = report.verdict_for(use)
        lines.append(
            f'<tr><td class="name">{use.label}</td><td class="name {_COLOURS.get(found.verdict, "limited")}">'
            f"{found.verdict}</td><td>{escape(found.reasons)}</td></tr>"
        )
    return "<h2>Uses</h2><table>" + "\n".join(lines) + "</table>"


def _results(results: Sequence[CheckResult]) -> str:
    lines = ["<tr><th>Test</th><th>Result</th><th>Found</th></tr>"]
    for each in results:
        repair = f"<br><b>Repair:</b> {escape(each.repair)}" if each.repair else ""
        lines.append(
            f'<tr><td>{escape(each.title)}</td><td class="name {_COLOURS[each.outcome]}">{each.outcome}</td>'
            f"<td>{escape(each.text)}{repair}</td></tr>"
        )
    return "<h2>Tests</h2><table>" + "\n".join(lines) + "</table>"


def _smb_conf(advice: Mapping[str, str]) -> Iterable[str]:
    if advice:
        lines = "".join(f"{escape(name)} = {escape(value)}\n" for name, value in advice.items())
        yield f"<h2>Settings for smb.conf</h2><pre>{lines}</pre>"


def _table(titles: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    head = "".join(f"<th>{escape(title)}</th>" for title in titles)
    body = "".join("<tr>" + "".join(f"<td>{escape(cell)}</td>" for cell in row) + "</tr>\n" for row in rows)
    return f"<table><tr>{head}</tr>\n{body}</table>"


# -- charts -------------------------------------------------------------------------------------------


def _x_position(time_ms: float) -> float:
    """The position of a time on the logarithmic x axis."""
    power = log10(max(time_ms, 10.0**_FIRST_POWER))
    return (power - _FIRST_POWER) / (_LAST_POWER - _FIRST_POWER) * _WIDTH


def _histogram(name: str, times: Distribution) -> str:
    highest = max(count for _edge, count in times.bars)
    width = _x_position(10) - _x_position(10**0.9)
    bars = [
        f'<rect x="{_x_position(edge):.1f}" y="{_HEIGHT - _AXIS_HEIGHT - size:.1f}" width="{width - 1:.1f}" '
        f'height="{size:.1f}"/>'
        for edge, count in times.edges_ms()
        for size in [max(1.0, count / highest * (_HEIGHT - _AXIS_HEIGHT - 10))]
    ]
    ticks = [
        f'<line x1="{at:.1f}" x2="{at:.1f}" y1="0" y2="{_HEIGHT - _AXIS_HEIGHT}" stroke="#ddd"/>'
        f'<text x="{at + 2:.1f}" y="{_HEIGHT - 8}">{_format_time(10.0**power)}</text>'
        for power in range(_FIRST_POWER, _LAST_POWER)
        for at in [_x_position(10.0**power)]
    ]
    return (
        f'<figure><svg width="{_WIDTH}" height="{_HEIGHT}" role="img" aria-label="{escape(name)}">'
        f'{"".join(ticks)}<g fill="#3465a4">{"".join(bars)}</g></svg>'
        f"<figcaption>{escape(name)}: {times.count} times, median {times.median_ms:g} ms, 99 % within "
        f"{times.p99_ms:g} ms, longest {times.max_ms:g} ms</figcaption></figure>"
    )


def _format_time(time_ms: float) -> str:
    if time_ms >= 1000:
        return f"{time_ms / 1000:g} s"
    return f"{time_ms:g} ms" if time_ms >= 1 else f"{time_ms * 1000:g} µs"


def _matrix(name: str, pairs: Mapping[str, float]) -> str:
    """A table with the sender at the left and the receiver above. High figures are darker."""
    pnns = sorted({int(end) for pair in pairs for end in pair.split("-")})
    highest = max(pairs.values(), default=0.0) or 1.0
    rows = ["<tr><th>from \\ to</th>" + "".join(f"<th>{pnn}</th>" for pnn in pnns) + "</tr>"]
    for sender in pnns:
        cells = []
        for receiver in pnns:
            value = pairs.get(f"{sender}-{receiver}")
            if value is None:
                cells.append("<td></td>")
                continue
            shade = f"rgba(52, 101, 164, {_OPACITY_MAX * value / highest:.2f})"
            cells.append(f'<td style="background: {shade}">{value:g}</td>')
        rows.append(f"<tr><th>{sender}</th>{''.join(cells)}</tr>")
    table = f'<table class="matrix">{"".join(rows)}</table>'
    return f"<figure>{table}<figcaption>{escape(name)}</figcaption></figure>"
