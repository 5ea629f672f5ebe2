# SPDX-License-Identifier: GPL-3.0-or-later
"""The line syntax of ctdb.conf and ctdb.tunables.

Lines are `[section]` or `name = value`. Comments begin with `#` or `;` and take a whole line; a `#` in a
value belongs to the value. A backslash at the end continues a line. Several spaces count as one.
Source: observed from ctdb-config 4.17 with the inputs of tests/unit/config/parsing/test_inifile.py.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

_WHITESPACE = re.compile(r"[ \t\r\f\v]+")


@dataclass(frozen=True, slots=True)
class Section:
    """A `[name]` line, with the name as written."""

    line: int
    name: str


@dataclass(frozen=True, slots=True)
class Option:
    """A `name = value` line. `value` is None if there is no equals sign."""

    line: int
    name: str
    value: str | None


@dataclass(frozen=True, slots=True)
class MalformedLine:
    """Any other line. Upstream stops reading the file at such a line, without an error."""

    line: int
    text: str
    reason: str


Item = Section | Option | MalformedLine


def parse_items(text: str) -> Iterator[Item]:
    """Parse the lines in order. Numbers begin at 1; a continued line has the number of its first part."""
    for number, line in _joined_lines(text):
        if line.startswith("["):
            name, bracket, _rest = line[1:].partition("]")
            if bracket:
                yield Section(number, name)
            else:
                yield MalformedLine(number, line, "a section needs a closing ']'")
            continue
        name, equals, value = line.partition("=")
        if not name.strip():
            yield MalformedLine(number, line, "there is no name before the '='")
        else:
            yield Option(number, name.strip(), value.strip() if equals else None)


def with_option(text: str, section: str | None, name: str, value: str) -> str:
    """The text in which an option has this value. All other lines stay. section: None in ctdb.tunables."""
    lines, current, last = text.split("\n"), None, None
    for item in parse_items(text):
        if isinstance(item, Section):
            current = item.name.lower()
        elif isinstance(item, Option) and current == section and item.name.lower() == name.lower():
            last = item.line - 1
    line = f"{name}={value}" if section is None else f"\t{name} = {value}"
    if last is None:
        heading = "" if current == section else f"[{section}]\n"
        return f"{text.rstrip()}\n{heading}{line}\n".lstrip("\n")
    return "\n".join((*lines[:last], line, *lines[_after_continuation(lines, last) :]))


def without_option(text: str, section: str | None, name: str) -> str:
    """The text without any line of an option. All other lines stay. section: None in ctdb.tunables."""
    lines = text.split("\n")
    current = None
    removed: set[int] = set()
    for item in parse_items(text):
        if isinstance(item, Section):
            current = item.name.lower()
        elif isinstance(item, Option) and current == section and item.name.lower() == name.lower():
            removed.update(range(item.line - 1, _after_continuation(lines, item.line - 1)))
    return "\n".join(line for index, line in enumerate(lines) if index not in removed)


def _after_continuation(lines: list[str], first: int) -> int:
    """The index after a line and those that continue it."""
    end = first
    while lines[end].rstrip().endswith("\\") and end + 1 < len(lines):
        end += 1
    return end + 1


def _joined_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield (number, line), without comments and empty lines. Joins continued lines and collapses spaces."""
    lines = enumerate(text.split("\n"), start=1)
    for number, raw in lines:
        line = _WHITESPACE.sub(" ", raw).lstrip(" ")
        if not line or line[0] in "#;":
            continue
        while line.rstrip(" ").endswith("\\"):
            _, following = next(lines, (0, ""))
            line = _WHITESPACE.sub(" ", line.rstrip(" ")[:-1] + following)
        yield number, line.strip(" ")
