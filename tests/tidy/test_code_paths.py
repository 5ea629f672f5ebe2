# SPDX-License-Identifier: GPL-3.0-or-later
"""The code paths of docs/internals/architecture.md name files and functions that exist."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.tidy import tree

_SECTION = tree.text(Path("docs/internals/architecture.md")).split("\n## Code paths\n")[1].split("\n## ")[0]
CODE_PATHS = dict(code_path.split("\n", 1) for code_path in _SECTION.split("\n### ")[1:])


def _functions(file: str) -> set[str]:
    """Names of the functions and methods in a Python or Cython file."""
    text = tree.text(Path("ctdbpy", file))
    return set(re.findall(r"^ *(?:async def|def|cp?def) [\w *]*?(\w+)\(", text, re.MULTILINE))


@pytest.mark.parametrize("title", CODE_PATHS)
def test_each_step_of_a_code_path_is_where_the_page_says(title: str) -> None:
    code_path = CODE_PATHS[title]
    for file in re.findall(r"`([\w/]+\.pyx?)`", code_path):
        assert Path("ctdbpy", file) in tree.files()
    steps = [line.replace("`", "").split("|") for line in code_path.splitlines() if line.startswith("|")][2:]
    assert steps
    for _, file, functions, *_ in steps:
        missing = set(functions.strip().split(", ")) - _functions(file.strip())
        assert not missing, f"docs/internals/architecture.md: {file.strip()} has no {missing}"
