# SPDX-License-Identifier: GPL-3.0-or-later
"""The results of `./dev bench clients`: kept between runs, compared with ctdbd's, and printed as Markdown."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Final

from benchmarks.outages.trial import Outcome, Result

#: A wait is worse than ctdbd's if it is longer by more than a fifth, plus half a second for noise.
_WAIT_FACTOR: Final = 1.2
_WAIT_MARGIN_S: Final = 0.5
_HEADINGS: Final = ("fault", "hit: ctdbd", "hit: ctdbpyd", "bystanders: ctdbd", "bystanders: ctdbpyd")
LEGEND: Final = (
    "A cell has the longest wait; sessions lost / errors / acknowledged writes lost. "
    "**Bold**: worse than ctdbd."
)


def save(path: Path, result: Result) -> None:
    """Keep a result in a file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_name(f"{path.name}.new")
    draft.write_text(json.dumps(asdict(result)), encoding="utf-8")
    draft.rename(path)


def load(path: Path) -> Result | None:
    """Return a result that was kept; None if there is none."""
    try:
        fields = json.loads(path.read_text(encoding="utf-8"))
    except FileNotFoundError:
        return None
    return Result(Outcome(**fields["hit"]), fields["bystanders"] and Outcome(**fields["bystanders"]))


def is_longer(ours_s: float, theirs_s: float) -> bool:
    """Return whether a wait under ctdbpyd is longer than that under ctdbd, by more than noise."""
    return ours_s > theirs_s * _WAIT_FACTOR + _WAIT_MARGIN_S


def is_worse(ours: Mapping[str, float], theirs: Mapping[str, float]) -> bool:
    """Return whether clients fared worse with ctdbpyd than with ctdbd, in any respect.

    Both have a wait `wait_s`. All their other figures count some harm.
    """
    has_more_harm = any(count > theirs[name] for name, count in ours.items() if name != "wait_s")
    return has_more_harm or is_longer(ours["wait_s"], theirs["wait_s"])


def render(rows: Mapping[str, tuple[Result | None, Result | None]]) -> str:
    """Return the table of one stack. `rows` has the results of ctdbd and of ctdbpyd, by the fault's title."""
    lines: list[Sequence[str]] = [_HEADINGS]
    for title, results in rows.items():
        hit = _cells(*(result.hit if result else None for result in results))
        bystanders = _cells(*(result.bystanders if result else None for result in results))
        lines.append((title, *hit, *bystanders))
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * width for width in widths])
    return "\n".join(f"| {' | '.join(map(str.ljust, line, widths))} |" for line in lines)


def cell(outcome: Outcome | None) -> str:
    """Return an outcome as `LEGEND` explains it."""
    if outcome is None:
        return ""
    wait = f"{'over ' if outcome.still_waits else ''}{outcome.wait_s:.1f} s"
    return f"{wait}; {outcome.sessions_lost} / {len(outcome.errors)} / {outcome.writes_lost}"


def _cells(theirs: Outcome | None, ours: Outcome | None) -> tuple[str, str]:
    is_bold = theirs and ours and is_worse(ours.figures(), theirs.figures())
    return cell(theirs), f"**{cell(ours)}**" if is_bold else cell(ours)
