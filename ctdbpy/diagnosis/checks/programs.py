# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads facts from the programs and files of the host."""

from __future__ import annotations

from pathlib import Path

from ctdbpy.errors import ProgramError
from ctdbpy.programs import run_program


def output_of(argv: list[str], timeout_s: float = 10.0, *, must_succeed: bool = True) -> str:
    """The standard output of a program; "" if it is missing, times out or fails."""
    try:
        return run_program(argv, timeout_s=timeout_s, check=must_succeed).output
    except ProgramError:
        return ""


def read_or_empty(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
