# SPDX-License-Identifier: GPL-3.0-or-later
"""Code reaches the kinds of the desired state through their interface, and leaves room to read."""

from __future__ import annotations

import ast

from ctdbpy.nas.entries import CLASSES
from tests.tidy import tree

_NAMES = {base.__name__ for each in CLASSES.values() for base in each.__mro__} - {"object"}
_COMPLEXITY_MAX = 20


def _nodes(part):
    """All syntax nodes of the product's modules that have this text in their imports, each with its place."""
    for path in tree.modules("ctdbpy"):
        if part in tree.text(path):
            for node in ast.walk(ast.parse(tree.text(path))):
                yield f"{path}:{getattr(node, 'lineno', 0)}", node


def _names_a_kind(node):
    names = {
        ast.unparse(each).removeprefix("entries.") for each in ast.walk(node) if isinstance(each, ast.expr)
    }
    return not _NAMES.isdisjoint(names)


def _why_wrong(node):
    match node:
        case ast.Call(ast.Name("isinstance"), [_, classes]) | ast.MatchClass(classes) if _names_a_kind(
            classes
        ):
            return "tests for a kind: give Value or Kind a method, or use select()"
        case ast.Call(ast.Name(name), arguments) if name in _NAMES and {"''", "[]"} & set(
            map(ast.unparse, arguments[:2])
        ):
            return "makes a dummy entry: use key_for() or Document.get()"
    return ""


def _complexity(function):
    """McCabe's number, with each `and`, `or` and clause of a comprehension as a branch."""
    count = 1
    for node in ast.walk(function):
        match node:
            case ast.If() | ast.IfExp() | ast.For() | ast.While() | ast.ExceptHandler() | ast.match_case():
                count += 1
            case ast.BoolOp(values=values):
                count += len(values) - 1
            case ast.comprehension(ifs=conditions):
                count += 1 + len(conditions)
    return count


def test_no_code_tests_for_a_kind_or_makes_a_dummy_entry():
    found = [f"{place}: {_why_wrong(node)}" for place, node in _nodes("ctdbpy.nas") if _why_wrong(node)]
    assert not found, "\n".join(found)


def test_no_function_of_the_desired_state_has_more_than_twenty_branches():
    found = [
        f"{path}: {node.name}"
        for path in tree.modules("ctdbpy")
        if path.is_relative_to("ctdbpy/nas")
        for node in ast.walk(ast.parse(tree.text(path)))
        if isinstance(node, ast.FunctionDef) and _complexity(node) > _COMPLEXITY_MAX
    ]
    assert not found
