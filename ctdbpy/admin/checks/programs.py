# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads facts from the programs and files of the host."""

from __future__ import annotations

import subprocess
from pathlib import Path


def output_of(argv: list[str], timeout_s: float = 10.0, *, must_succeed: bool = True) -> str:
    """The standard output of a program; "" if it is missing, times out or fails."""
    try:
        result = subprocess.run(argv, capture_output=True, text=True, errors="replace", timeout=timeout_s)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return "" if result.returncode and must_succeed else result.stdout


def read_or_empty(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
