# SPDX-License-Identifier: GPL-3.0-or-later
"""The policy of automatic actions agrees with the code, the tests and the manual."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

from ctdbpy.policy import manual, rules
from ctdbpy.policy.rule import Purpose
from tests.tidy import tree

_NOT_PRODUCT = ("lab", "policy", "sim")


def look_alikes() -> list[list[str]]:
    """Pairs of a rule and a test."""
    lines = tree.text(Path("tests/tidy/look_alikes.txt")).splitlines()
    return [line.split() for line in lines if line and not line.startswith("#")]


def exists(test: str) -> bool:
    if "::" not in test:
        return test in import_module("ctdbpy.lab.everyday.table").EVENTS
    path, *_classes, name = test.split("::")
    return Path(path) in tree.files() and f"def {name}(" in tree.text(Path(path))


def rules_used_by(path: Path) -> Iterator[str]:
    if "ctdbpy.policy" not in tree.text(path):
        return
    for node in ast.walk(tree.syntax(path)):
        match node:
            case ast.Attribute(value=ast.Name(id="rules")):
                yield node.attr
            case ast.ImportFrom(module=rules.__name__):
                yield from (each.name for each in node.names)


def test_each_rule_has_a_test_of_its_look_alike() -> None:
    assert {rule for rule, _test in look_alikes()} == set(manual.all_rules())


def test_each_of_these_tests_exists() -> None:
    assert [test for _action, test in look_alikes() if not exists(test)] == []


def test_the_page_is_what_its_generator_prints() -> None:
    page = Path("docs/reference/policy.md")
    assert tree.text(page) == manual.render(), f"run 'python -m ctdbpy.policy.manual >{page}'"


def test_the_code_uses_each_rule_that_has_a_delay_or_can_be_paused() -> None:
    product = [path for path in tree.modules("ctdbpy") if path.parts[1] not in _NOT_PRODUCT]
    used = {name for path in product for name in rules_used_by(path)}
    needed = {
        name
        for name, rule in manual.all_rules().items()
        if rule.delay_s or rule.adds_tolerance or rule.purpose is Purpose.AVAILABILITY
    }
    assert needed - used == set()


def test_the_texts_of_a_rule_name_each_of_its_limits_and_have_no_number_of_their_own() -> None:
    for name, rule in manual.all_rules().items():
        texts = " ".join([rule.step, rule.evidence, rule.end, rule.look_alike])
        assert set(re.findall(r"{(\w+)}", texts)) == set(rule.limits), name
        assert not re.search(r"\d+ (s|minutes?|hours?|MiB|times)\b", texts), name


def test_the_code_takes_each_limit_from_its_rule() -> None:
    product = [path for path in tree.modules("ctdbpy") if path.parts[1] not in _NOT_PRODUCT]
    used = {pair for path in product for pair in re.findall(r'(\w+)\.limits\["(\w+)"\]', tree.text(path))}
    limits = {(name, limit) for name, rule in manual.all_rules().items() for limit in rule.limits}
    # systemd keeps this one.
    assert used ^ limits == {("EXIT", "watchdog_s")}
    assert f"\nWatchdogSec={rules.EXIT.limits['watchdog_s']}\n" in tree.text(Path("etc/ctdbpyd.service"))
