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
from ctdbpy.servers.nfs import client_rules
from ctdbpy.servers.nfs.client_rules import Rule
from ctdbpy.servers.nfs.servers.hand_made import commented

#: A '#' inside a word begins no comment, and a backslash does not continue a comment.
_TOKEN: Final = re.compile(
    r'\\\r?\n|#.*|(?P<end>\n|\Z)|(?P<word>(?:"[^"\n]*"|[^\s\\"]+|"|\\(?!\r?\n))+)', re.ASCII
)


@dataclass(frozen=True, slots=True)
class Line:
    """A line with its continuations. words: those after the path. span: where it stands in the text."""

    number: int
    path: str
    words: list[str]
    span: tuple[int, int]

    @property
    def has_empty_prefix(self) -> bool:
        """Whether it has the client 0.0.0.0/0.

        By exports(5) that is each IPv4 host. But rpc.mountd 2.6 shifts a mask by all its 32 bits for it, and
        so admits none on x86.
        """
        return any(re.match(r"[\d.]+/0+(\(|$)", word) for word in self.words)

    def rules(self) -> list[Rule]:
        """Raises InvalidArgument, which names what a managed export cannot say."""
        rules, obstacles = self.read()
        if obstacles:
            raise InvalidArgument("; ".join(obstacles))
        return rules

    def read(self) -> tuple[list[Rule], list[str]]:
        """The rules that a managed export can have, and why it cannot have the others."""
        defaults = Rule()
        rules: list[Rule] = []
        obstacles = []
        words = list(self.words)
        # A line that ends without a client admits all.
        if not words or words[-1].startswith("-"):
            words.append("*")
        for word in words:
            try:
                if word.startswith("-"):
                    defaults = _with_options(defaults, word[1:], word)
                else:
                    rules.append(_read_client(word, defaults, rules))
            except InvalidArgument as error:
                obstacles.append(str(error))
                if word.count("(") != word.count(")"):
                    break  # The next words are the rest of its options.
        return rules, list(dict.fromkeys(obstacles))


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


def _read_client(word: str, defaults: Rule, earlier: list[Rule]) -> Rule:
    host, options = client_rules.split(word)
    if earlier and not host:
        previous = earlier[-1].host
        effect = f"gives these options to all hosts, and not to {previous!r}; remove it, or write '*{word}'"
        if previous == "*":
            effect = "makes exportfs ignore these options; remove it, or remove them"
        raise InvalidArgument(f"the blank before {word!r} {effect}")
    if "/" in host:
        with suppress(ValueError):  # exportfs ignores the bits beyond a mask.
            network = ip_network(host, strict=False)
            mask = host.partition("/")[2]
            # Python would read 0.0.0.255 as its inverse.
            if "." in mask and mask != str(network.netmask):
                raise InvalidArgument(f"the mask of {host!r} is not that of a network; write {network}")
            host = str(network)
    return replace(_with_options(defaults, options, word), host=host or "*")


def _with_options(defaults: Rule, options: str, word: str) -> Rule:
    rule = defaults.with_options(options)
    if defaults.sec and replace(rule, further=defaults.further) != defaults:
        raise InvalidArgument(
            f"{word!r} does not change the rights for the default 'sec={defaults.sec}'; "
            "move that option into the parentheses"
        )
    return rule
