# SPDX-License-Identifier: GPL-3.0-or-later
"""The roads of docs/architecture.md name files and functions that exist."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.tidy import tree

_SECTION = tree.text(Path("docs/architecture.md")).split("\n## Roads\n")[1].split("\n## ")[0]
ROADS = dict(road.split("\n", 1) for road in _SECTION.split("\n### ")[1:])


def _functions(file: str) -> set[str]:
    """Names of the functions and methods in a Python or Cython file."""
    text = tree.text(Path("ctdbpy", file))
    return set(re.findall(r"^ *(?:async def|def|cp?def) [\w *]*?(\w+)\(", text, re.MULTILINE))


@pytest.mark.parametrize("title", ROADS)
def test_each_step_of_a_road_is_where_the_page_says(title: str) -> None:
    road = ROADS[title]
    for file in re.findall(r"`([\w/]+\.pyx?)`", road):
        assert Path("ctdbpy", file) in tree.files()
    steps = [line.replace("`", "").split("|") for line in road.splitlines() if line.startswith("|")][2:]
    assert steps
    for _, file, functions, *_ in steps:
        missing = set(functions.strip().split(", ")) - _functions(file.strip())
        assert not missing, f"docs/architecture.md: {file.strip()} has no {missing}"
