# SPDX-License-Identifier: GPL-3.0-or-later
"""Parses script.options and NAME.options. They are shell scripts, but here no shell runs.

So only assignments of plain values can be imported. Lines that need a shell (other variables, commands,
conditions) are reported with their number.
Source: ctdb-script.options(5).
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.config.schema.cluster_file import EVERY_SCRIPT, ScriptOption
from ctdbpy.errors import ConfigError

_ASSIGNMENT: Final = re.compile(r"(?:export[ \t]+)?([A-Za-z_][A-Za-z0-9_]*)=(.*)")
_BASE: Final = re.compile(r"\$(?:CTDB_BASE\b|\{CTDB_BASE\})")
_SPACED_ASSIGNMENT: Final = re.compile(
    r"(?:export[ \t]+)?(CTDB_[A-Za-z0-9_]*)(?:[ \t]+=[ \t]*|=[ \t]+(?!#))(\S.*)"
)
#: The text after a value is a command, not another assignment or the end of the command.
_COMMAND: Final = re.compile(r"(?![A-Za-z_][A-Za-z0-9_]*=|[;&|])")
#: A line that assigns an option somewhere, or reads another file.
_MAY_SET_OPTION: Final = re.compile(r"\bCTDB_\w+:?=|(?:^|[;&|]|\bthen)[ \t]*(?:\.|source)[ \t]")
_SHELL_METACHARACTERS: Final = frozenset("$`&|<>()!")


class TrailingText(InvalidValue):
    """Unquoted text follows the value. `rest` is that text."""

    def __init__(self, rest: str) -> None:
        super().__init__(
            "something follows the value; put quotes around all of it, or write one option on each line"
        )
        self.rest = rest


def parse_script_options(text: str, source: str, base: str) -> tuple[tuple[int, str, str], ...]:
    """Return (line, name, value) of each assignment. `base` is the value of $CTDB_BASE.

    Raises ConfigError that lists all lines that are not plain assignments.
    """
    found: list[tuple[int, str, str]] = []
    problems: list[str] = []
    for number, line in _lines(text):
        match = _ASSIGNMENT.fullmatch(line)
        try:
            if spaced := _SPACED_ASSIGNMENT.fullmatch(line):
                raise InvalidValue(_spacing_error(spaced))
            if match is None:
                raise InvalidValue("only lines NAME=VALUE can be imported; keep the rest in an event script")
            found.append((number, match.group(1), _parse_value(match.group(2), base)))
        except InvalidValue as error:
            problems.append(f"{source}:{number}: '{line}': {error}")
    if problems:
        raise ConfigError("cannot import the script options: " + "\n".join(problems))
    return tuple(found)


def parse_plain_options(text: str, base: str) -> Iterator[tuple[int, str, str]]:
    """Yield (line, name, value) of each plain assignment, and ignore other lines."""
    for number, line in _lines(text):
        match = _ASSIGNMENT.fullmatch(line)
        if match is not None:
            try:
                yield number, match.group(1), _parse_value(match.group(2), base)
            except InvalidValue:
                continue


def skipped_options(text: str, base: str) -> Iterator[tuple[int, str, str]]:
    """Yield (line, its text, reason) where a line may set an option, but `parse_plain_options` skips it."""
    for number, line in _lines(text):
        if spaced := _SPACED_ASSIGNMENT.fullmatch(line):
            yield number, line, _spacing_error(spaced)
        elif (match := _ASSIGNMENT.fullmatch(line)) and _MAY_SET_OPTION.search(line):
            try:
                _parse_value(match[2], base)
            except InvalidValue as error:
                yield number, line, str(error)
        elif _MAY_SET_OPTION.search(line):
            yield number, line, "only lines NAME=VALUE can be imported"


def option_files(etc: Path) -> Iterator[tuple[str, Path]]:
    """The files with options, each with its event script. The files need not exist."""
    yield EVERY_SCRIPT, etc / "script.options"
    for path in sorted((etc / "events" / "legacy").glob("[0-9][0-9].*.options")):
        yield path.stem, path


def option_errors(text: str, base: str) -> Iterator[tuple[int, str]]:
    """Yield (line, problem) for lines that look like an option but do not set one in the shell."""
    for number, line in _lines(text):
        spaced = _SPACED_ASSIGNMENT.fullmatch(line)
        if spaced is not None:
            yield number, _spacing_error(spaced)
            continue
        match = _ASSIGNMENT.fullmatch(line)
        if match is None or not match[1].startswith("CTDB_"):
            continue
        try:
            _parse_value(match[2], base)
        except TrailingText as error:
            # In `NAME=VALUE COMMAND`, the shell sets the variable only for that command.
            if _COMMAND.match(error.rest):
                yield number, str(error)
        except InvalidValue:
            continue


def format_script_options(options: Iterable[ScriptOption]) -> str:
    """A shell script that sets the options. Those of a single script depend on its name in $_script."""
    lines = ["# Made by ctdbpyd from the cluster file. Change that file, not this one."]
    for option in options:
        assignment = f"{option.name}={shlex.quote(option.value)}"
        if option.script == EVERY_SCRIPT:
            lines.append(assignment)
        else:
            lines.append(f'[ "${{_script:-}}" != {shlex.quote(option.script)} ] || {assignment}')
    return "\n".join(lines) + "\n"


def _spacing_error(found: re.Match[str]) -> str:
    return f"the shell allows no spaces around '='; write {found[1]}={found[2]}"


def _lines(text: str) -> Iterator[tuple[int, str]]:
    """Lines with their numbers, without empty lines and comments. A backslash at the end continues a line."""
    lines = enumerate(text.split("\n"), start=1)
    for number, raw in lines:
        line = raw.strip(" \t\r")
        if not line or line.startswith("#"):
            continue
        while line.endswith("\\"):
            _, following = next(lines, (0, ""))
            line = line[:-1] + following.strip("\r")
        yield number, line


def _parse_value(text: str, base: str) -> str:
    """The value as a shell would read it. Raises InvalidValue if only a shell can evaluate it."""
    value: list[str] = []
    quote = ""
    position = 0
    while position < len(text):
        char = text[position]
        found = _BASE.match(text, position) if quote != "'" else None
        if found:
            value.append(base)
            position = found.end()
            continue
        position += 1
        if char == quote:
            quote = ""
        elif quote == "'":
            value.append(char)
        elif char == "\\":
            following = text[position : position + 1]
            if quote and following not in '"\\$`':
                value.append(char)
            value.append(following)
            position += 1
        elif char in "$`" or (not quote and (char in _SHELL_METACHARACTERS or (char == "~" and not value))):
            raise InvalidValue(f"only a shell can evaluate '{char}'; write the value itself")
        elif quote:
            value.append(char)
        elif char in "'\"":
            quote = char
        elif char in " \t;":
            rest = text[position - 1 :].strip(" \t;")
            if rest and not rest.startswith("#"):
                raise TrailingText(text[position - 1 :].lstrip(" \t"))
            break
        else:
            value.append(char)
    if quote:
        raise InvalidValue(f"the quote {quote} is not closed on the line")
    result = "".join(value)
    if not result.isprintable():
        raise InvalidValue("the value has a character that cannot be printed")
    return result
