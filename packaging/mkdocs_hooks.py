# SPDX-License-Identifier: GPL-3.0-or-later
"""Hooks with which MkDocs builds pages that are written for a git host."""

from __future__ import annotations

import json
import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
#: Files outside the manual's folder that pages link to.
OUTSIDE = [ROOT / "CHANGELOG.md", ROOT / "CONTRIBUTING.md", *sorted((ROOT / "etc").rglob("*"))]
#: Pages for developers. They are built, because the manual links to them, but are in neither menu nor search.
FOR_DEVELOPERS = ("internals/", "decisions/", "reference/ctdb/", "CONTRIBUTING.")
#: Indexes that stand for their whole section of the main one.
SECTION_INDEXES = ("how-to/README.md", "reference/README.md")

#: By title, the place of a page, or further entries.
Menu = list[dict[str, "str | Menu"]]


def _uri(path: Path) -> str:
    """Return the place of a file in the site. A folder stands for its README."""
    path = (path / "README.md" if path.is_dir() else path).resolve()
    return os.path.relpath(path, DOCS if path.is_relative_to(DOCS) else ROOT)


def _anchor(heading: str, separator: str) -> str:
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", separator)


def _sections(index: Path) -> dict[str, dict[str, str]]:
    """Return the links below each heading of an index, as titles by place."""
    sections = {}
    for section in index.read_text(encoding="utf-8").split("\n## ")[1:]:
        links = re.findall(r"\[([^]]+)\]\(([^)]+)\)", section)
        titles = {_uri(index.parent / to): title for title, to in links}
        heading = section.splitlines()[0]
        sections[heading] = {
            uri: title for uri, title in titles.items() if not uri.startswith(FOR_DEVELOPERS)
        }
    return sections


def _menu(index: Path) -> Menu:
    """Return an index as a menu. Each page is in it once."""
    menu: Menu = []
    for heading, titles in _sections(index).items():
        groups: Menu = []
        grouped: set[str] = set()
        for uri in titles.keys() & SECTION_INDEXES:
            groups += _menu(DOCS / uri)
            grouped.update(*_sections(DOCS / uri).values())
        pages: Menu = [{title: uri} for uri, title in titles.items() if uri not in grouped]
        menu.append({heading: pages + groups})
    return menu


def on_config(config: MkDocsConfig) -> None:
    """Make the menu from the indexes, and name anchors as git hosts do."""
    config.mdx_configs["toc"] = {"slugify": _anchor}
    config.nav = [{"Contents": "README.md"}, *_menu(DOCS / "README.md")]


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the outside files."""
    for path in filter(Path.is_file, OUTSIDE):
        files.append(File(_uri(path), str(ROOT), config.site_dir, config.use_directory_urls))


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Point relative links at their targets' places in the site."""
    folder = Path(page.file.abs_src_path).parent

    def relocate(link: re.Match[str]) -> str:
        return os.path.relpath(_uri(folder / link[0]), Path(page.file.src_uri).parent)

    # MkDocs finds a page's title only if no comment precedes it.
    markdown = re.sub(r"\A(<!--.*-->\n)+", "", markdown)
    return re.sub(r"(?<=\]\()[^):#\s]+(?=[)#])", relocate, markdown)


def on_post_build(config: MkDocsConfig) -> None:
    """Shrink the search index, which the browser builds: whole pages only repeat their sections.

    The pages for developers are left out, too. They would bury an administrator's results.
    """
    path = Path(config.site_dir, "search/search_index.json")
    index = json.loads(path.read_text(encoding="utf-8"))
    index["docs"] = [
        entry
        for entry in index["docs"]
        if "#" in entry["location"] and not entry["location"].startswith(FOR_DEVELOPERS)
    ]
    path.write_text(json.dumps(index), encoding="utf-8")
