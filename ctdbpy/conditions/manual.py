# SPDX-License-Identifier: GPL-3.0-or-later
"""Describes the catalogue. `python -m ctdbpy.conditions.manual` prints docs/reference/conditions.md."""

from __future__ import annotations

import re
from string import Formatter
from typing import Final

from ctdbpy.conditions.codes import SECTIONS
from ctdbpy.conditions.condition import Code, Level, fill_in

_INTRODUCTION: Final = """\
<!-- SPDX-License-Identifier: GPL-3.0-or-later -->
<!-- Generated from ctdbpy/conditions/codes.py. Do not edit. -->
# Conditions

Each problem that `ctdbctl status`, `why` or `config check` reports has one of these codes.
**`ctdbctl explain CODE` prints its meaning, its repair and its facts**, also without a daemon. Codes and the
names of their facts stay the same in later releases, while messages may change.

A condition is a WARNING unless the list names another level. Messages are in quotation marks. Their words in
capitals stand for facts, and CAUSE for the message of the condition's cause. Where a message has little more
than facts, the list has the code's meaning instead.

The verdict has the level of the outermost condition, and the repair of the innermost one that has a repair.
For example, `node_unhealthy` is a WARNING whatever its cause, because the other nodes serve. A
[standing risk](../how-to/monitoring.md#standing-risks) that is only possible has its level in `config check`,
but leaves the verdict OK.
"""
#: A message with fewer words of its own does not tell a reader what the code is about.
_LEAST_OWN_WORDS: Final = 4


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
        lines += [f"## {title}", "", *map(_entry, codes), ""]
    return "\n".join(lines)


def _entry(code: Code) -> str:
    remarks = []
    if code.level is not Level.WARNING:
        remarks.append(code.level.name)
    if code.risk:
        remarks.append(f"{code.risk} risk")
    label = f"`{code.name}`"
    if remarks:
        label += f" ({', '.join(remarks)})"
    return f"- {label}: {_summary(code)}"


def _summary(code: Code) -> str:
    own_words = " ".join(text for text, _, _, _ in Formatter().parse(code.words))
    if len(re.findall(r"\w+", own_words)) < _LEAST_OWN_WORDS:
        return code.meaning
    return f"“{with_placeholders(code, code.words)}”"


if __name__ == "__main__":
    print(markdown(), end="")
