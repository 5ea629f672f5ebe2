# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m ctdbpy.policy.manual` prints the reference page of automatic actions."""

from __future__ import annotations

from typing import Final

from ctdbpy.policy import rules
from ctdbpy.policy.rule import Purpose, Rule

_HEAD: Final = """\
# The policy of automatic actions
<!-- Generated from ctdbpy/policy/rules.py. Do not edit. -->

These tables list what the cluster does by itself, and
[Automatic actions](../concepts/automatic-actions.md) explains their rules.
An action starts with its evidence. If it has a delay, the evidence has to last that long.
"""
_SECTIONS: Final = {
    Purpose.AVAILABILITY: (
        "For a better service",
        "These cost some clients their sessions. During `ctdbctl cluster pause` the cluster only warns.",
    ),
    Purpose.FAILOVER: ("So that the other nodes can go on", "These also happen in a paused cluster."),
    Purpose.DATA: ("To protect data", "These also happen in a paused cluster, and can end the service."),
    Purpose.REPAIR: ("At no cost to a client that works", "These also happen in a paused cluster."),
}
_COLUMNS: Final = ("scope", "step", "evidence", "ends when")


def all_rules() -> dict[str, Rule]:
    """The rows of the policy by name, in their order."""
    return {name: value for name, value in vars(rules).items() if isinstance(value, Rule)}


def render() -> str:
    lines = [_HEAD]
    for purpose, (title, introduction) in _SECTIONS.items():
        lines += [f"## {title}", "", introduction, "", _row(*_COLUMNS), "|---" * len(_COLUMNS) + "|"]
        for each in all_rules().values():
            if each.purpose is purpose:
                row = _row(each.scope, each.step, _evidence(each), each.end)
                limits = {name: _format_limit(name, value) for name, value in each.limits.items()}
                lines.append(row.format_map(limits))
        lines.append("")
    return "\n".join(lines)


def _evidence(rule: Rule) -> str:
    terms = []
    if rule.delay_s:
        terms.append(f"{rule.delay_s:g} s")
    if rule.adds_tolerance:
        terms.append("`PauseTolerance`")
    if not terms:
        return rule.evidence
    return f"{rule.evidence}. **Delay:** {' plus '.join(terms)}"


def _format_limit(name: str, value: int) -> str:
    """A limit with the unit that its name ends in."""
    if name.endswith("_bytes"):
        return f"{value / (1 << 20):g} MiB"
    if not name.endswith("_s"):
        return str(value)
    if value % 3600 == 0:
        return "an hour" if value == 3600 else f"{value // 3600} hours"
    if value > 60 and value % 60 == 0:
        return f"{value // 60} minutes"
    return f"{value} s"


def _row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


if __name__ == "__main__":
    print(render(), end="")
