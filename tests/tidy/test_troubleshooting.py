# SPDX-License-Identifier: GPL-3.0-or-later
"""The product has the messages that the troubleshooting page quotes."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from tests.tidy import tree

PAGE = Path("docs/troubleshooting/log-messages.md")
#: These imitate or match the product's messages, and would hide a reworded one.
_TEST_TOOLS = ("ctdbpy/lab/", "ctdbpy/sim/")


def _texts(node: ast.AST) -> Iterator[str]:
    """The strings below a node, without docstrings, and with … for each inserted value."""
    match node:
        case ast.Expr(value=ast.Constant()):
            pass
        case ast.Constant(value=str(text)):
            yield re.sub(r"%[sdrg]|\{\w[^{}]*\}", "…", text)
        case ast.JoinedStr(values=parts):
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else "…" for part in parts)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from _texts(child)


def test_comments_and_docstrings_are_not_messages() -> None:
    source = '"""Lost."""\nlog(f"node {pnn} " "is off")  # gone\nlog("took %g s", 1)'
    assert list(_texts(ast.parse(source))) == ["node … is off", "took … s"]


def test_every_quoted_message_is_in_the_source() -> None:
    cells = re.findall(r"^\| ([^|]+) \|", tree.text(PAGE), re.MULTILINE)
    quoted = [message for cell in cells for message in re.findall(r"`([^`]+)`", cell)]
    assert len(quoted) > 30
    modules = [path for path in tree.modules("ctdbpy") if not str(path).startswith(_TEST_TOOLS)]
    texts = "\n".join(text for path in modules for text in _texts(tree.syntax(path)))
    assert [message for message in quoted if message not in texts] == []
