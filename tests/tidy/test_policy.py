# SPDX-License-Identifier: GPL-3.0-or-later
"""The policy of automatic actions agrees with the code, the tests and the manual."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

from ctdbpy.policy import actions, manual
from ctdbpy.policy.action import Purpose
from tests.tidy import tree

_NOT_PRODUCT = ("lab", "policy", "sim")


def look_alikes() -> list[list[str]]:
    """Pairs of an action and a test."""
    lines = tree.text(Path("tests/tidy/look_alikes.txt")).splitlines()
    return [line.split() for line in lines if line and not line.startswith("#")]


def exists(test: str) -> bool:
    if "::" not in test:
        return test in import_module("ctdbpy.lab.everyday.table").EVENTS
    path, *_classes, name = test.split("::")
    return Path(path) in tree.files() and f"def {name}(" in tree.text(Path(path))


def actions_used_by(path: Path) -> Iterator[str]:
    if "ctdbpy.policy" not in tree.text(path):
        return
    for node in ast.walk(tree.syntax(path)):
        match node:
            case ast.Attribute(value=ast.Name(id="actions")):
                yield node.attr
            case ast.ImportFrom(module=actions.__name__):
                yield from (each.name for each in node.names)


def test_each_action_has_a_test_of_its_look_alike() -> None:
    assert {action for action, _test in look_alikes()} == set(manual.all_actions())


def test_each_of_these_tests_exists() -> None:
    assert [test for _action, test in look_alikes() if not exists(test)] == []


def test_the_page_is_what_its_generator_prints() -> None:
    page = Path("docs/reference/policy.md")
    assert tree.text(page) == manual.render(), f"run 'python -m ctdbpy.policy.manual >{page}'"


def test_the_code_uses_each_action_that_has_a_delay_or_can_be_paused() -> None:
    product = [path for path in tree.modules("ctdbpy") if path.parts[1] not in _NOT_PRODUCT]
    used = {name for path in product for name in actions_used_by(path)}
    needed = {
        name
        for name, action in manual.all_actions().items()
        if action.delay_s or action.adds_tolerance or action.purpose is Purpose.AVAILABILITY
    }
    assert needed - used == set()
