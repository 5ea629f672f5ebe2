# SPDX-License-Identifier: GPL-3.0-or-later
"""Describes the catalogue. `python -m ctdbpy.conditions.manual` prints docs/reference/conditions.md."""

from __future__ import annotations

from string import Formatter
from typing import Final

from ctdbpy.conditions.codes import SECTIONS
from ctdbpy.conditions.condition import Code, fill_in

_INTRODUCTION: Final = """\
<!-- SPDX-License-Identifier: GPL-3.0-or-later -->
<!-- Generated from ctdbpy/conditions/codes.py. Do not edit. -->
# Conditions

Each problem that `ctdbctl status`, `why` or `config check` reports has a code. Codes and the names of their
facts stay the same in later releases; the words may change. So scripts and alerts use the codes
([monitoring](../how-to/monitoring.md#codes)). `ctdbctl explain CODE` prints an entry of this page.

A condition can have a cause, which is a condition, too. CAUSE stands for its words, and other words in
capitals stand for facts. The verdict has the level of the outermost condition, and the repair of the
innermost one that has a repair. For example, `node_unhealthy` is a WARNING whatever its cause, because the
other nodes serve. A [standing risk](../how-to/monitoring.md#standing-risks) that is only possible has its
level in `config check`, but leaves the verdict OK.
"""


def fact_names(code: Code) -> list[str]:
    """The facts that the entry uses."""
    fields = (name for _, name, _, _ in Formatter().parse(code.words + code.repair))
    return sorted({name for name in (*fields, code.subject) if name and name != "because"})


def with_placeholders(code: Code, template: str) -> str:
    """A template of this entry, with the name of each fact in capitals."""
    return fill_in(template, {name: name.upper() for name in fact_names(code)} | {"because": "CAUSE"})


def markdown() -> str:
    """Return docs/reference/conditions.md."""
    lines = [_INTRODUCTION]
    for title, codes in SECTIONS.items():
        lines += [f"## {title}", "", "| code | level | words | meaning | repair |", "|---|---|---|---|---|"]
        for code in codes:
            words, repair = (with_placeholders(code, each) for each in (code.words, code.repair))
            level = code.level.name + (f", {code.risk} risk" if code.risk else "")
            lines.append(f"| `{code.name}` | {level} | {words} | {code.meaning} | {repair} |")
        lines.append("")
    return "\n".join(lines)


if __name__ == "__main__":
    print(markdown(), end="")
