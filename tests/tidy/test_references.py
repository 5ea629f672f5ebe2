# SPDX-License-Identifier: GPL-3.0-or-later
"""Cited sources exist: sections of docs/reference, pages and headings of docs."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

from tests.tidy import tree

REFERENCE = Path("docs/reference/ctdb")

# `docs/reference 7.10`, `docs/reference 5.4 (open flags) and 7.6`; text in parentheses is removed first.
_CITED = re.compile(r"docs/reference((?:(?:,| and)? \d+(?:\.\d+)?\b)+)")
_CITES = re.compile(r"docs/reference(?= \d)")


@cache
def _sections() -> dict[str, Path]:
    """Number of a chapter or section -> its page."""
    found: dict[str, Path] = {}
    for path in tree.files():
        if path.parent == REFERENCE:
            for number in re.findall(r"^##? (\d+(?:\.\d+)?) ", tree.text(path), re.MULTILINE):
                assert "." not in number or number not in found, (
                    f"{path}: {number} is also in {found[number]}"
                )
                found[number] = path
    return found


def _running(path: Path) -> str:
    """A file's text in one line, because a citation may be wrapped."""
    return re.sub(r"\s+(?:# )?", " ", tree.text(path))


def test_every_cited_section_of_the_reference_exists() -> None:
    missing = []
    cited = 0
    for path in tree.files():
        text = re.sub(r" \([^()]*\)", "", _running(path))
        numbers = [re.findall(r"[\d.]*\d", found) for found in _CITED.findall(text)]
        assert len(numbers) == len(_CITES.findall(text)), f"{path}: a citation without a number"
        cited += len(numbers)
        missing += [f"{path}: {number}" for one in numbers for number in one if number not in _sections()]
    assert cited > 30
    assert not missing


def test_every_section_of_the_reference_is_in_its_contents() -> None:
    contents = tree.text(REFERENCE / "README.md")
    rows = {
        page: set(re.findall(r"(?:\| |· )(\d\.\d+) ", line))
        for line in contents.splitlines()
        for page in re.findall(r"^\| \[[^]]+\]\(([^)]+)\)", line)
    }
    for number, path in _sections().items():
        if "." in number:
            assert number in rows[path.name], f"{number} is not in the row of {path.name}"


def test_pages_and_headings_named_in_source_files_exist() -> None:
    missing = []
    for path in tree.files():
        for page, heading in re.findall(r'\b(docs/[\w/-]+(?:\.md)?)(?:, "([^"]+)")?', _running(path)):
            there = [file for file in tree.files() if str(file).startswith(page)]
            if not there and not any(tree.ROOT.glob(f"{page}*")):  # nor a picture
                missing.append(f"{path}: {page}")
            elif heading and not re.search(rf"^#+ {re.escape(heading)}$", tree.text(there[0]), re.MULTILINE):
                missing.append(f"{path}: {page}, {heading!r}")
    assert not missing
