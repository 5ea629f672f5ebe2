# SPDX-License-Identifier: GPL-3.0-or-later
"""What the benchmarks that repeat a fault have in common: options, the node to hit, and saved runs."""

from __future__ import annotations

import argparse
import json
import statistics
from collections.abc import Callable, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, TypeVar

from ctdbpy.errors import LabError

_T = TypeVar("_T")


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--only", choices=("debian", "ctdbpy"), help="measure one daemon alone")
    parser.add_argument("--save", type=Path, help="append every run to this file")
    parser.add_argument("--beside", type=Path, help="runs saved earlier, for the table")


def choose_victim(nodes: Sequence[str], leader: str, number: int) -> str:
    """Return the leader in every other round, and the other nodes in turn in between."""
    others = [host for host in nodes if host != leader]
    return leader if number % 2 == 0 else others[number // 2 % len(others)]


def append(path: Path | None, run: Any) -> None:
    """Save a run, which is a dataclass, if there is a file for it."""
    if path is not None:
        with path.open("a", encoding="utf-8") as file:
            file.write(json.dumps(asdict(run)) + "\n")


def load(path: Path, kind: Callable[..., _T]) -> list[_T]:
    """Return the runs of an earlier measurement. Raises LabError if they cannot be read."""
    try:
        return [kind(**json.loads(line)) for line in path.read_text(encoding="utf-8").splitlines()]
    except (OSError, ValueError, TypeError) as error:
        raise LabError(f"cannot use the measurement in '{path}': {error}") from error


def spread(figures: Sequence[float]) -> str:
    """Return the median, the minimum, the maximum and the number of these figures."""
    if not figures:
        return "-"
    return f"{statistics.median(figures):.2f} ({min(figures):.2f} .. {max(figures):.2f}) x{len(figures)}"
