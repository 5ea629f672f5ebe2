# SPDX-License-Identifier: GPL-3.0-or-later
"""README and manual are correct: commands and pages exist, quoted lines are printed, figures measured."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from tests.tidy import tree

README = Path("README.md")
DEMO = Path("ctdbpy/lab/demo")
PAGES = [path for path in tree.files() if path.parts[0] == "docs" and path.suffix == ".md"]
GUIDES = [README, Path("CONTRIBUTING.md"), *(path for path in PAGES if path.parent.name != "ctdb")]


def _example(text: str, after: str) -> list[str]:
    """The indented block that follows a sentence."""
    _, found, rest = text.partition(after)
    assert found, after
    lines = rest.lstrip("\n").splitlines()
    return lines[: next(number for number, line in enumerate(lines) if not line.startswith("    "))]


@pytest.mark.parametrize("path", GUIDES, ids=str)
def test_commands_of_dev_exist(path: Path) -> None:
    known = set(re.findall(r"^    describe (\w+)", tree.text(Path("dev")), re.MULTILINE))
    named = set(re.findall(r"(?<!\w)\./dev ([a-z]\w*)", tree.text(path)))
    assert {"help", "test", "demo"} <= known
    assert named <= known


@pytest.mark.parametrize("path", GUIDES, ids=str)
def test_commands_and_options_of_the_lab_and_the_demo_exist(path: Path) -> None:
    text = tree.text(path)
    lab = tree.text(Path("ctdbpy/lab/__main__.py"))
    demo = tree.text(DEMO / "__main__.py") + tree.text(Path("ctdbpy/lab/stack/spec.py"))
    for command in re.findall(r"\./dev lab ([a-z][\w-]*)", text):
        assert f'"{command}"' in lab, command
    for flavour in re.findall(r"--flavour (\w+)", text):
        assert f'"{flavour}"' in tree.text(Path("ctdbpy/lab/services.py")), flavour
    for options in re.findall(r"\./dev demo((?: +--[\w-]+(?: \w[\w.-]*)?)+)", text):
        for option in re.findall(r"--[\w-]+", options):
            assert f'"{option}"' in demo, option


def _demo_texts() -> list[re.Pattern[str]]:
    """Every text in the demo's source. Inserted values match anything."""
    patterns = []
    for path in tree.modules("ctdbpy"):
        if path.parent != DEMO:
            continue
        for node in ast.walk(tree.syntax(path)):
            if isinstance(node, ast.JoinedStr):
                parts = (
                    re.escape(str(part.value)) if isinstance(part, ast.Constant) else ".+"
                    for part in node.values
                )
                patterns.append(re.compile("".join(parts)))
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                patterns.append(re.compile(re.escape(node.value)))
    return patterns


def test_the_demo_prints_the_lines_that_the_manual_shows() -> None:
    shown = _example(tree.text(Path("docs/start/lab.md")), "The demo ends with:")
    assert len(shown) > 5
    texts = _demo_texts()
    for line in shown:
        what = re.split(r"  +", re.sub(r"^ +(?:ok +)?", "", line))[0]
        assert any(text.fullmatch(what) for text in texts), what


#: For each row of README's table: how the figures of ctdbd and of ctdbpy stand on the performance page.
FIGURES = (
    r"\| `ip move` \| 3 \| (\d+ errors, \d+ locks), \S+ s \| (no error, no lock),",
    r"the kernel's CephFS client [^|]*\| (\S+ s)[^|]*\| (\S+ s)",
    r"ceph-fuse, Samba [^|]*\| (\S+ s)[^|]*\| (\S+ s)",
    r"with a fence device \| ()\| (\S+ s)",
)


def test_every_figure_of_the_readme_is_that_of_its_measurement() -> None:
    page = " ".join(tree.text(Path("docs/reference/performance.md")).split())
    section = tree.text(README).partition("## Beside Samba's ctdbd")[2].partition("\n## ")[0]
    _header, *rows = re.findall(r"(?m)^\| [^|]+ \| ([^|]+) \| ([^|]+) \|$", section)
    shown = [tuple(re.sub(" lost$|cannot use one", "", cell) for cell in row) for row in rows]
    assert shown == [re.search(each, page).groups() for each in FIGURES]


def test_every_page_is_in_the_nearest_index() -> None:
    def is_listed(page: Path) -> bool:
        indexes = (folder / README for folder in page.parents)
        index = next(path for path in indexes if path != page and path in tree.files())
        return f"]({page.relative_to(index.parent)})" in tree.text(index)

    assert [page for page in PAGES if not is_listed(page)] == []


def test_headings_that_links_lead_to_exist() -> None:
    def anchors(path: Path) -> set[str]:
        headings = re.findall(r"^#+ (.+)$", tree.text(path), re.MULTILINE)
        return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}

    broken = [
        f"{path}: {page}#{anchor}"
        for path in tree.files()
        if path.suffix == ".md"
        for page, anchor in re.findall(r"\]\(([^):#\s]*)#([^)\s]+)\)", tree.text(path))
        if anchor not in anchors(Path(*_resolved(path, page)))
    ]
    assert not broken


def _resolved(path: Path, page: str) -> tuple[str, ...]:
    target = (tree.ROOT / path.parent / page).resolve() if page else tree.ROOT / path
    return target.relative_to(tree.ROOT.resolve()).parts
