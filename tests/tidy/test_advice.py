# SPDX-License-Identifier: GPL-3.0-or-later
"""Each `ctdbctl` command that a message or the catalogue advises exists, with its options."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import click
import pytest

from ctdbpy.cli.ctdbctl import program
from ctdbpy.diagnosis.support_bundle import archive
from tests.tidy import tree

#: A command ends with its quote, its clause or its line.
_ADVICE = re.compile(r"""(?<![\w/.-])ctdbctl ((?:[^'"`,;:()|&\n.]|\.(?=\S))+)""")
#: With these, "ctdbctl" begins a sentence.
_PROSE = ("as", "cannot", "manages", "takes")
_FILLED_IN = "{}"


def _texts(syntax: ast.AST) -> Iterator[tuple[int, str]]:
    """All strings, with a mark for each value that is filled in."""
    match syntax:
        case ast.Constant(str(text)):
            yield syntax.lineno, text
        case ast.JoinedStr(parts):
            yield (
                syntax.lineno,
                "".join(e.value if isinstance(e, ast.Constant) else _FILLED_IN for e in parts),
            )
        case _:
            for child in ast.iter_child_nodes(syntax):
                yield from _texts(child)


def why_wrong(advice: str) -> str:
    """What the command line does not know of it; "" if all is well. Arguments are not checked."""
    command = program.ctdbctl
    context = click.Context(command)
    options = {"--help"}
    words = advice.split()
    for word in (*words, ""):
        options.update(name for each in command.params for name in (*each.opts, *each.secondary_opts))
        if not isinstance(command, click.Group) or not re.fullmatch(r"[a-z][a-z\d-]*", word):
            break
        found = command.get_command(context, word)
        if found is None:
            return "" if command.invoke_without_command and command is not program.ctdbctl else f"no {word!r}"
        command = found
    if isinstance(command, click.Group) and any("{" in word for word in words):
        return ""
    unknown = [name for name in re.findall(r"(?<!\S)--[a-z][a-z-]*", advice) if name not in options]
    return f"no {unknown[0]!r}" if unknown else ""


@pytest.mark.parametrize(
    ("advice", "reason"),
    [
        ("node remove {} --skip-unreachable", ""),
        ("node add n3=10.0.0.4 --force", "no '--force'"),
        ("node delete 2", "no 'delete'"),
    ],
)
def test_the_check_knows_the_command_line(advice, reason):
    assert why_wrong(advice) == reason


def test_each_command_of_a_support_bundle_exists():
    queries = (*archive.FILE_QUERIES, *archive.DAEMON_QUERIES, *archive.NODE_QUERIES)
    assert [query for query in queries if why_wrong(query)] == []


def test_each_advised_command_exists():
    wrong = []
    count = 0
    for path in tree.modules("ctdbpy"):
        if path.parts[1] == "lab" or "ctdbctl " not in tree.text(path):
            continue
        for line, text in _texts(tree.syntax(path)):
            for found in _ADVICE.finditer(text):
                # Without a quote or a colon before it, the word stands in a sentence about the program.
                is_prose = found[1].partition(" ")[0] in _PROSE
                if is_prose or not re.search(r"(^|['`]|: |; |run )$", text[: found.start()]):
                    continue
                count += 1
                if reason := why_wrong(found[1]):
                    wrong.append(f"{path}:{line}: ctdbctl {found[1]}: {reason}")
    assert count > 300 and not wrong, "\n".join(wrong)
