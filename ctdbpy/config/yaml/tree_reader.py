# SPDX-License-Identifier: GPL-3.0-or-later
"""Extracts values from a parsed YAML file, and collects the errors with their lines."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from ctdbpy.config.parsing.quantities import parse_bool
from ctdbpy.config.parsing.values import InvalidValue, did_you_mean
from ctdbpy.config.yaml.parser import Mapping, Scalar, Sequence, Tree, describe_value


class TreeReader:
    """Base class for readers of YAML files. An invalid value is added to `problems` and skipped."""

    def __init__(self, problems: list[tuple[int, str]]) -> None:
        self._problems = problems

    def _add_error(self, line: int, text: str) -> None:
        self._problems.append((line, text))

    def _pairs(self, tree: Tree | None, what: str) -> Iterable[tuple[Scalar, Tree]]:
        if tree is None or (isinstance(tree, Scalar) and tree.is_null):
            return ()
        if not isinstance(tree, Mapping):
            self._add_error(
                tree.line, f"{what}: there is {describe_value(tree)}; write names with values ('NAME: VALUE')"
            )
            return ()
        return tree

    def _fields(self, tree: Tree | None, what: str, known: tuple[str, ...]) -> dict[str, Tree]:
        found: dict[str, Tree] = {}
        for key, value in self._pairs(tree, what):
            if key.text in known:
                found[key.text] = value
            else:
                hint = did_you_mean(key.text, known) or f"; known are {', '.join(known)}"
                self._add_error(key.line, f"{what}: '{key.text}' is not known{hint}")
        return found

    def _items(self, tree: Tree | None, name: str, what: str) -> tuple[Tree, ...]:
        if tree is None or (isinstance(tree, Scalar) and tree.is_null):
            return ()
        if not isinstance(tree, Sequence):
            self._add_error(
                tree.line, f"'{name}' has {describe_value(tree)}; write {what}, each item after a '-'"
            )
            return ()
        return tree.items

    def _texts(self, tree: Tree | None, name: str) -> Iterator[str]:
        if isinstance(tree, Scalar):
            # Accept a single value without a list, and several in one text (with commas or spaces).
            yield from re.findall(r"[^,;\s]+", self._text(tree, name) or "")
            return
        for item in self._items(tree, name, "a list"):
            if (text := self._text(item, name)) is not None:
                yield text

    def _text(self, tree: Tree | None, name: str, *, may_be_empty: bool = False) -> str | None:
        if tree is None:
            return None
        if not isinstance(tree, Scalar):
            self._add_error(tree.line, f"'{name}' has {describe_value(tree)}; write one value")
            return None
        if not tree.text.strip() and not (may_be_empty and not tree.is_null):
            self._add_error(tree.line, f"'{name}' has no value; give one or leave the line out")
            return None
        if not tree.text.isprintable():
            self._add_error(
                tree.line, f"'{name}' has more than one line, or a character that cannot be printed"
            )
            return None
        return tree.text if may_be_empty else tree.text.strip()

    def _boolean(self, tree: Tree | None, name: str) -> bool:
        text = self._text(tree, name)
        if tree is None or text is None:
            return False
        try:
            return parse_bool(text)
        except InvalidValue as error:
            self._add_error(tree.line, f"'{name}': '{text}' is not valid: {error}")
            return False
