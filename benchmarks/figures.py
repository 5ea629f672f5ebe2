# SPDX-License-Identifier: GPL-3.0-or-later
"""How a benchmark hands its figures to `./dev bench page`: as lines of JSON in a file.

An environment variable names the file. Without it, a benchmark only prints its tables.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

VARIABLE: Final = "CTDBPY_FIGURES"


@dataclass(frozen=True, slots=True)
class Sample:
    """One round of one `column` (usually a daemon) on one `subject`. A text among the values is a version."""

    subject: str
    column: str
    values: Mapping[str, float | str]


def record(subject: str, column: str, values: Mapping[str, float | str]) -> None:
    """Add the figures of one round."""
    if path := os.environ.get(VARIABLE):
        with open(path, "a", encoding="utf-8") as file:
            file.write(json.dumps(asdict(Sample(subject, column, dict(values)))) + "\n")


def read(path: Path) -> list[Sample]:
    """Return what a benchmark has recorded, in its order."""
    return [Sample(**json.loads(line)) for line in path.read_text(encoding="utf-8").splitlines()]
