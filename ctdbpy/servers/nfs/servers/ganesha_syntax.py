# SPDX-License-Identifier: GPL-3.0-or-later
"""The parser of ganesha.conf. This module does no I/O.

It never fails: the server itself reports errors of syntax, and a health check needs whatever can be read.
Names of blocks and parameters are in lower case, because the server ignores their case.

Source: ganesha-config(8); nfs-ganesha's src/config_parsing/conf_lex.l and conf_yacc.y.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

TRUE_WORDS: Final = ("true", "yes", "on")
FALSE_WORDS: Final = ("false", "no", "off")

_QUOTED: Final = r""""(?:\\.|[^"\\])*"|'[^']*'"""
#: A quoted string, a comment or directive, a punctuation mark, or a word.
_TOKEN: Final = re.compile(rf"""{_QUOTED}|[#%].*|[{{}}=;,]|[^\s{{}}=;,#"']+""")
#: A comment, or a quoted string, in which '#' does not start a comment.
_COMMENT: Final = re.compile(rf"({_QUOTED})|#.*")
_INCLUDE: Final = re.compile(r"^[ \t]*%(include|dir)[ \t]+\"?([^\s\";]+)\"?[ \t;]*$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Parameter:
    """A statement `name = value;`.

    value: without quotes; the items of a list have commas between them.
    span: where the text has the value's last word.
    """

    name: str
    value: str
    span: tuple[int, int]


@dataclass(slots=True)
class Block:
    """A block `name { ... }`, or a whole file, which has no name.

    start, body, end: the offsets in the text of its name, of its contents, and of what follows it.
    """

    name: str
    start: int = 0
    body: int = 0
    end: int = 0
    parameters: list[Parameter] = field(default_factory=list)
    blocks: list[Block] = field(default_factory=list)

    def named(self, *names: str) -> list[Block]:
        """The blocks directly inside this one that have one of these names."""
        return [each for each in self.blocks if each.name in names]

    def own(self, name: str) -> Parameter | None:
        """A parameter of this block itself."""
        return next((each for each in self.parameters if each.name == name), None)

    @property
    def values(self) -> dict[str, str]:
        """The parameters of this block itself. One that is repeated becomes a list."""
        found: dict[str, str] = {}
        for each in self.parameters:
            parts = (found.get(each.name), each.value)
            found[each.name] = ",".join(filter(None, parts))
        return found

    def find_all(self, *names: str) -> list[str]:
        """The values of these parameters: first in this block, then in the blocks inside it."""
        found = [each.value for each in self.parameters if each.name in names]
        for block in self.blocks:
            found += block.find_all(*names)
        return found

    def find(self, name: str, default: str = "") -> str:
        """The first value of `find_all`."""
        return next(iter(self.find_all(name)), default)


@lru_cache(maxsize=4)
def parse(text: str) -> Block:
    """Parse a file's text, and skip its directives.

    A health check asks for the same text many times. So the result is shared, and must not be changed.
    """
    open_blocks = [Block("")]
    words: list[re.Match[str]] = []
    for token in _TOKEN.finditer(text):
        if token[0].startswith(("#", "%")):
            continue
        if token[0] not in ("{", "}", ";"):
            words.append(token)
            continue
        if words and token[0] == "{":
            block = Block(words[-1][0].lower(), words[-1].start(), token.end(), token.end())
            open_blocks[-1].blocks.append(block)
            open_blocks.append(block)
        elif words:
            value = "".join(_unquote(each[0]) for each in words[2:])
            open_blocks[-1].parameters.append(Parameter(words[0][0].lower(), value, words[-1].span()))
        if token[0] == "}" and len(open_blocks) > 1:
            open_blocks.pop().end = token.end()
        words = []
    return open_blocks[0]


def expand(text: str, include: Callable[[str, str], str]) -> str:
    """Remove the comments, and replace each `%include` and `%dir`.

    include: gets "include" or "dir" and the path, and returns the text for that place.
    """
    return _INCLUDE.sub(lambda found: include(found[1], found[2]), _without_comments(text))


def export_id(export: Block) -> int | None:
    """The id in a block EXPORT."""
    value = export.find("export_id")
    return int(value) if value.isdecimal() else None


@lru_cache(maxsize=4)
def _without_comments(text: str) -> str:
    return _COMMENT.sub(r"\1", text)


def _unquote(word: str) -> str:
    if word.startswith('"'):
        return re.sub(r"\\(.)", r"\1", word[1:-1])
    return word.strip("'")
