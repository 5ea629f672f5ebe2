# SPDX-License-Identifier: GPL-3.0-or-later
"""Formats the findings (problems) of a verdict, the cluster's health status."""

from __future__ import annotations

from collections.abc import Sequence

from ctdbpy.cli.ctdbctl.framework.commands import Answer


def format_findings(findings: Sequence[Answer]) -> str:
    """Each finding with its repair below it."""
    return "".join(
        f"{each['level']}: {each['text']}\n" + (f"    repair: {each['repair']}\n" if each["repair"] else "")
        for each in findings
    )
