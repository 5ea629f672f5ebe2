# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads /etc/exports as exportfs does, and turns its lines into comments. This module does no I/O.

Source: exports(5), and support/nfs/xio.c and exports.c of nfs-utils 2.8.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import ip_network
from typing import Final

from ctdbpy.errors import InvalidArgument
from ctdbpy.services.nfs import client_rules
from ctdbpy.services.nfs.client_rules import Rule
from ctdbpy.services.nfs.servers.hand_made import commented

#: A '#' inside a word begins no comment, and a backslash does not continue a comment.
_TOKEN: Final = re.compile(r'\\\r?\n|#.*|(?P<end>\n|\Z)|(?P<word>(?:"[^"\n]*"|(?!\\\r?\n)\S)++)', re.ASCII)


@dataclass(frozen=True, slots=True)
class Line:
    """A line with its continuations. words: those after the path. span: where it stands in the text."""

    number: int
    path: str
    words: list[str]
    span: tuple[int, int]

    def rules(self) -> list[Rule]:
        """Raises InvalidArgument, which names what a managed export cannot say."""
        has_defaults = bool(self.words) and self.words[0].startswith("-")
        defaults = Rule().with_options(self.words[0][1:] if has_defaults else "")
        found: list[Rule] = []
        # A line without a client admits all.
        for word in self.words[has_defaults:] or ["*"]:
            host, options = client_rules.split(word)
            if found and not host:
                raise InvalidArgument(
                    f"the blank before {word!r} gives these options to all hosts, and not to "
                    f"{found[-1].host!r}; remove it, or write '*{word}'"
                )
            rule = defaults.with_options(options)
            if defaults.sec and replace(rule, further=defaults.further) != defaults:
                raise InvalidArgument(
                    f"{word!r} does not change the rights for the default 'sec={defaults.sec}'; "
                    "move that option into the parentheses"
                )
            with suppress(ValueError):  # exportfs ignores the bits beyond a mask.
                host = str(ip_network(host, strict=False)) if "/" in host else host
            found.append(replace(rule, host=host or "*"))
        return found


def lines(text: str) -> Iterator[Line]:
    number, start = 1, 0
    tokens: list[re.Match[str]] = []
    for token in _TOKEN.finditer(text):
        if token["word"]:
            tokens.append(token)
        elif token["end"] is not None and tokens:
            number, start = number + text.count("\n", start, tokens[0].start()), tokens[0].start()
            path, *words = (unescape(re.sub('"([^"]*)"', r"\1", each[0])) for each in tokens)
            yield Line(number, os.path.normpath(path), words, (start, token.start()))
            tokens = []


def retire(text: str, paths: Collection[str]) -> str:
    for start, end in reversed([each.span for each in lines(text) if each.path in paths]):
        text = text[:start] + commented(text[start:end]) + text[end:]
    return text


def unescape(path: str) -> str:
    """Decode a path in exportfs's notation: special characters are octal numbers behind a backslash."""
    return os.fsdecode(
        re.sub(rb"\\([0-3][0-7]{2})", lambda found: bytes([int(found[1], 8)]), os.fsencode(path))
    )
