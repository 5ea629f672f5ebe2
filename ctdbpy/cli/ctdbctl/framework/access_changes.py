# SPDX-License-Identifier: GPL-3.0-or-later
"""The table of who gains and who loses, for a dry run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from ctdbpy.cli.ctdbctl.framework.tables import format_table

_PATHS_MAX: Final = 3
#: By the verdicts before and after.
_VERBS: Final = {
    ("no", "yes"): "gains",
    ("yes", "no"): "loses",
    ("no", "unknown"): "may gain",
    ("unknown", "yes"): "may gain",
    ("yes", "unknown"): "may lose",
    ("unknown", "no"): "may lose",
}


def format_changes(changes: Sequence[Mapping[str, Any]]) -> str:
    """One row for each right of a user. Files that are made later get a row only if no others have one."""
    rows: dict[tuple[str, ...], dict[str, str]] = {}
    for each in sorted(changes, key=lambda each: bool(each["creator"])):
        row = {
            "share": each["share"],
            "user": each["user"],
            "by": format_route(each),
            "change": f"{_VERBS[each['before'], each['after']]} {each['right']}",
        }
        where = ", ".join(each["paths"][:_PATHS_MAX])
        if each["count"] > _PATHS_MAX:
            where += f" and {each['count'] - _PATHS_MAX:,} more"
        if each["creator"]:
            where = f"files made later in {where}"
        rows.setdefault(tuple(row.values()), row | {"where": where})
    return format_table([rows[key] for key in sorted(rows)])


def format_route(row: Mapping[str, Any]) -> str:
    return f"{row['protocol']} from {row['client']}" if row["client"] else str(row["protocol"])
