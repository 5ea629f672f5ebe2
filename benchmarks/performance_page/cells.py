# SPDX-License-Identifier: GPL-3.0-or-later
"""Figures as Markdown, and the rule for rates and costs that are worse than ctdbd's."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

#: A rate or a cost is worse if it differs by more than this. Waits have the rule of `./dev bench clients`.
_TOLERANCE: Final = 0.05


def table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        assert len(cells) == len(headings), cells
        return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells)

    return "\n".join([line(headings), "|" + "---|" * len(headings), *map(line, rows)])


def number(value: float, unit: str = "") -> str:
    """Return two or three significant digits, because no figure is more exact than that."""
    if value >= 10:
        text = f"{float(f'{value:.3g}' if value >= 100 else round(value)):,.0f}"
    elif value >= 0.995:
        text = f"{value:.1f}"
    else:
        text = f"{value:.3f}" if 0 < value < 0.01 else f"{value:.2f}"
    return f"{text} {unit}".rstrip()


def wait(seconds: float, *, still_waits: bool = False) -> str:
    return f"{'over ' if still_waits else ''}{seconds:.1f} s"


def count(amount: float, noun: str) -> str:
    if amount == 0:
        return f"no {noun}"
    return f"1 {noun}" if amount == 1 else f"{amount:.0f} {noun}s"


def bold_if(is_worse: bool, text: str) -> str:
    return f"**{text}**" if is_worse else text


def is_slower(ours: float, theirs: float) -> bool:
    return ours < theirs * (1 - _TOLERANCE)


def is_costlier(ours: float, theirs: float) -> bool:
    return ours > theirs * (1 + _TOLERANCE)


def rates(theirs: float, ours: float, unit: str = "") -> tuple[str, str]:
    """Return the cells of ctdbd and of ctdbpyd for a figure of which more is better."""
    return number(theirs, unit), bold_if(is_slower(ours, theirs), number(ours, unit))


def costs(theirs: float, ours: float, unit: str = "") -> tuple[str, str]:
    """Return the cells of ctdbd and of ctdbpyd for a figure of which less is better."""
    return number(theirs, unit), bold_if(is_costlier(ours, theirs), number(ours, unit))
