# SPDX-License-Identifier: GPL-3.0-or-later
"""Parses YAML to a tree of plain texts, each with its line.

No value is converted here: `no` stays 'no' and `010` stays '010'. The reader of each setting decides what
they mean. Aliases and tags are errors, because `!/bin/program` without quotes would be a tag and lose its
first word. Duplicate keys are errors, too.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import yaml

from ctdbpy.config.yaml.error_hints import explain
from ctdbpy.errors import ConfigError

_NULL: Final = "tag:yaml.org,2002:null"
#: The tag `!!str` is allowed: all values are texts here.
_TEXT: Final = "tag:yaml.org,2002:str"
_NO_TAGS: Final = "a value that begins with '!' needs quotes around it, else YAML drops its first word"
_NO_ANCHORS: Final = "a value that begins with '&' needs quotes around it, else YAML drops its first word"
#: In errors, show at most this many characters of a value: a file that is not YAML may be one long word.
_SHOWN_MAX: Final = 60


@dataclass(frozen=True, slots=True)
class Scalar:
    """A value as written, without quotes. `is_null` is True if it is empty or `null`."""

    line: int
    text: str
    is_null: bool = False


@dataclass(frozen=True, slots=True)
class Sequence:
    """A list."""

    line: int
    items: tuple[Tree, ...]


@dataclass(frozen=True, slots=True)
class Mapping:
    """Keys with values, in the order of the file."""

    line: int
    entries: tuple[tuple[Scalar, Tree], ...]

    def __iter__(self) -> Iterator[tuple[Scalar, Tree]]:
        return iter(self.entries)


Tree = Scalar | Sequence | Mapping


def parse_yaml(text: str, source: str, values_max: int | None = None) -> Tree:
    """Parse a file's text. `source` is its name for errors. "" is an empty mapping. Raises ConfigError."""
    try:
        node = _Loader(text, values_max).get_single_node()
        return Mapping(1, ()) if node is None else _to_tree(node, source)
    except yaml.MarkedYAMLError as error:
        line, reason = _explain_unsupported(error) or explain(error, text)
        raise ConfigError(f"cannot read '{source}:{line}': {reason}") from None
    except yaml.reader.ReaderError as error:
        line = text[: error.position].count("\n") + 1
        raise ConfigError(
            f"cannot read '{source}:{line}': character #x{error.character:04x} is not allowed; remove it"
        ) from None
    except RecursionError:
        raise ConfigError(f"cannot read '{source}:1': lists are nested too deeply") from None


def describe_value(tree: Tree) -> str:
    """A short description of the value for messages."""
    match tree:
        case Scalar(_, text, is_null):
            short = text if len(text) <= _SHOWN_MAX else f"{text[:_SHOWN_MAX]}\u2026"
            return "nothing" if is_null else f"'{short}'"
        case Sequence():
            return "a list"
        case Mapping():
            return "names with values"


class _UnsupportedYaml(yaml.composer.ComposerError):
    """Valid YAML that is not allowed here, because users rarely mean it."""


class _Loader(yaml.SafeLoader):
    """Parses YAML without tags and aliases. With an alias, the line of a value would be ambiguous.

    libyaml would be ten times as fast, but has no limit for the depth of nested lists. The daemon also parses
    files from other nodes, so it needs that limit.
    """

    def __init__(self, text: str, values_max: int | None) -> None:
        super().__init__(text)
        self._values, self._values_max = 0, values_max

    def compose_node(self, parent: yaml.Node | None, index: yaml.Node | int | None) -> yaml.Node:
        if self.check_event(yaml.AliasEvent):
            raise _UnsupportedYaml(
                None,
                None,
                "an alias ('*') cannot be used; write the value out, in quotes if it begins with '*'",
                self.peek_event().start_mark,  # type: ignore[no-untyped-call]
            )
        event = self.peek_event()  # type: ignore[no-untyped-call]
        if self._values == self._values_max:
            raise _UnsupportedYaml(None, None, f"it has more than {self._values} values", event.start_mark)
        self._values += 1
        if getattr(event, "tag", None) not in (None, _TEXT):
            raise _UnsupportedYaml(None, None, _NO_TAGS, event.start_mark)
        # An anchor on a list or a mapping is harmless: it takes nothing away from a value.
        if hasattr(event, "value") and event.anchor is not None:
            raise _UnsupportedYaml(None, None, _NO_ANCHORS, event.start_mark)
        return super().compose_node(parent, index)


def _to_tree(node: yaml.Node, source: str) -> Tree:
    line = node.start_mark.line + 1
    match node:
        case yaml.ScalarNode():
            return Scalar(line, node.value, node.tag == _NULL)
        case yaml.SequenceNode():
            return Sequence(line, tuple(_to_tree(each, source) for each in node.value))
        case yaml.MappingNode():
            return Mapping(line, tuple(_entries(node, source)))
        case _:
            raise AssertionError(f"unknown node {node}")


def _entries(node: yaml.MappingNode, source: str) -> Iterator[tuple[Scalar, Tree]]:
    seen: dict[str, int] = {}
    for key_node, value_node in node.value:
        key = _to_tree(key_node, source)
        if not isinstance(key, Scalar):
            raise ConfigError(
                f"cannot read '{source}:{key.line}': {describe_value(key)} cannot be a name; write one"
            )
        if key.text in seen:
            raise ConfigError(
                f"cannot read '{source}:{key.line}': '{key.text}' is on line {seen[key.text]} already; "
                "remove one of them"
            )
        seen[key.text] = key.line
        yield key, _to_tree(value_node, source)


def _explain_unsupported(error: yaml.MarkedYAMLError) -> tuple[int, str] | None:
    """Line and text for valid YAML that is not allowed here, and for invalid tags. None for other errors."""
    line = error.problem_mark.line + 1 if error.problem_mark is not None else 1
    if isinstance(error, _UnsupportedYaml):
        return line, error.problem or ""
    return (line, _NO_TAGS) if "tag" in f"{error.problem} {error.context}" else None
