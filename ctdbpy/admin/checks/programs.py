# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks programs of the host for facts."""

from __future__ import annotations

import subprocess


def output_of(argv: list[str], timeout_s: float = 10.0, *, must_succeed: bool = True) -> str:
    """The standard output of a program; "" if it is missing, times out or fails."""
    try:
        result = subprocess.run(argv, capture_output=True, text=True, errors="replace", timeout=timeout_s)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return "" if result.returncode and must_succeed else result.stdout
