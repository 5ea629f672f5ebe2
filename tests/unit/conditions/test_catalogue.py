# SPDX-License-Identifier: GPL-3.0-or-later
"""The catalogue, the code that uses it, and its page in the manual agree."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

import ctdbpy
from ctdbpy.conditions import codes, manual
from ctdbpy.conditions.condition import Level

PACKAGE = Path(ctdbpy.__file__).parent
RELEASED = Path(__file__).with_name("released_codes.txt")
#: The verdict adds these facts later.
COMPLETED_LATER = {"LINK_DOWN": {"one_address", "other_address"}}


@pytest.fixture(scope="module")
def trees() -> dict[Path, ast.Module]:
    texts = {path: path.read_text() for path in PACKAGE.rglob("*.py")}
    return {path: ast.parse(text) for path, text in texts.items() if "import codes" in text}


def code_name(node: ast.AST) -> str:
    is_code = isinstance(node, ast.Attribute) and getattr(node.value, "id", "") == "codes"
    return node.attr if is_code and node.attr not in ("CATALOGUE", "NOTES", "SECTIONS") else ""


def test_each_code_is_named_as_its_constant_and_is_used(trees) -> None:
    used = {code_name(node) for tree in trees.values() for node in ast.walk(tree)} - {""}
    assert used == {name.upper() for name in codes.CATALOGUE}
    assert all(getattr(codes, name.upper()) is code for name, code in codes.CATALOGUE.items())


def test_each_condition_is_made_with_the_facts_that_its_words_need(trees) -> None:
    missing = []
    for path, tree in trees.items():
        for node in ast.walk(tree):
            if isinstance(node, ast.Call) and (name := code_name(node.func)):
                code, given = getattr(codes, name), {each.arg for each in node.keywords}
                needed = {each for each in manual.fact_names(code) if f"{{{each}" in code.words + code.repair}
                if lacking := needed - given - COMPLETED_LATER.get(name, set()):
                    missing.append((path.name, node.lineno, lacking))
    assert missing == []


def test_no_code_and_no_fact_of_a_release_is_gone() -> None:
    """Add new codes and facts to the file. Nothing may be taken out of it."""
    present = {name: set(manual.fact_names(code)) for name, code in codes.CATALOGUE.items()}
    assert present == {name: set(facts) for name, *facts in map(str.split, RELEASED.read_text().splitlines())}


def test_the_manual_is_generated_from_the_catalogue() -> None:
    page = (PACKAGE.parent / "docs/reference/conditions.md").read_text()
    assert page == manual.markdown(), "run: python -m ctdbpy.conditions.manual >docs/reference/conditions.md"


def test_the_manual_lists_each_code_with_its_message_or_else_its_meaning() -> None:
    entries = dict(re.findall(r"(?m)^- `(\w+)`(.+)$", manual.markdown()))
    assert entries.keys() == codes.CATALOGUE.keys()
    assert entries["cluster_paused"] == ": “the cluster is paused until UNTIL”"
    assert entries["daemon_unreachable"] == f" (ERROR): {codes.DAEMON_UNREACHABLE.meaning}"
    assert entries["share_locks_unshared"].startswith(" (ERROR, proven risk): ")


def test_the_first_cause_with_a_repair_gives_it_and_the_outermost_condition_the_level() -> None:
    cause = codes.DIRECTORY_HANGS(what="the share directory", path="/cluster/blocked-mail")
    unhealthy = codes.NODE_UNHEALTHY(node=1, because=codes.SCRIPT_HANGS(script="50.samba", because=cause))
    assert (unhealthy.level, unhealthy.repair_code) == (Level.WARNING, "directory_hangs")
    assert unhealthy.subject == "/cluster/blocked-mail"
    assert codes.NODE_UNHEALTHY(node=1).repair_code == "node_unhealthy"
    assert codes.NODE_UNHEALTHY(node=1).text == "node 1 is unhealthy"


def test_a_fact_is_never_a_template() -> None:
    assert codes.SCRIPT_WARNING(text="{because} {0.__class__} }{").text == "{because} {0.__class__} }{"
