# SPDX-License-Identifier: GPL-3.0-or-later
"""Describes a change of the nodes' configuration for the audit trail."""

from __future__ import annotations

from collections.abc import Mapping

from ctdbpy.client.names import format_pnns
from ctdbpy.config import facts
from ctdbpy.config.facts import Facts
from ctdbpy.nas.audit.comparison import compare
from ctdbpy.nas.audit.model import CHANGED, HIDDEN, Change, Difference


def describe(name: str, before: Mapping[int, Facts], after: Mapping[int, Facts]) -> list[Change]:
    """One change, or none if the nodes have stored what they had. before, after: the facts by pnn."""
    nodes_by_difference: dict[Difference, list[int]] = {}
    for pnn, new in sorted(after.items()):
        old = before.get(pnn)
        if not old:  # Its file had an error. All its facts would look new.
            old, new = {}, {facts.FILES: new.get(facts.FILES, "")}
        for each in compare(dict(old), dict(new)):
            nodes_by_difference.setdefault(_without_secrets(each), []).append(pnn)
    # The file's digest says nothing more, unless only the section of an absent node has changed.
    named = [each for each in nodes_by_difference if each.field != facts.FILES] or list(nodes_by_difference)
    differences = []
    for each in named:
        pnns = nodes_by_difference[each]
        field = each.field if len(pnns) == len(after) else f"{each.field} on node {format_pnns(pnns)}"
        differences.append(Difference(field, each.old, each.new))
    return [Change(f"configuration/{name}", CHANGED, tuple(differences))] if differences else []


def _without_secrets(difference: Difference) -> Difference:
    """Every role reads the trail. The options of fence devices and scripts, and commands, are free text."""
    name, old, new = difference.field, difference.old, difference.new
    is_command = any(each.startswith("!") for each in (old, new) if each)
    if is_command or name.startswith((facts.FENCE, facts.SERVICE)):
        return Difference(name, old and HIDDEN, new and HIDDEN)
    return difference
