# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes text from outside safe for output: terminals, logs, JSON and protobuf.

Inside the package such text stays as it arrived, and bytes that are not UTF-8 are surrogates. The code that
writes it out calls one of these functions.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Final

#: Longest text of a reason, in bytes of UTF-8. The rest is cut off.
REASON_TEXT_MAX: Final = 512
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
#: All characters but printable ASCII, tabs and line breaks.
_SPECIAL: Final = re.compile(r"[^\t\n -~]")
_NODE_OR_QUOTE: Final = re.compile(
    r"""
    \b([Nn]ode[ ])(\d{1,10})\b(?!…)([ ]\()?   # a node; before an ellipsis, digits may have been cut off
    | (?<![\w.])\d\d\.[A-Za-z][\w-]*          # an event script's name, and then its output,
      (?: :[ ].* | [ ][^:\n]{0,80}:[ ]'.*' )  # which may contain quotes itself
    | planned[ ]maintenance[ ]by[ ].*         # a person's name, and the reason for a drain
    | (?<![\w)])'.*?(?:'(?!\w)|$)             # a quoted value
    """,
    re.VERBOSE | re.MULTILINE,
)


def printable(text: str) -> str:
    """Make text safe for one line of a terminal: characters that are not printable become escapes."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else _escape(each) for each in text)


def printable_lines(text: str) -> str:
    """Like `printable`, but line breaks and tabs stay."""
    return _SPECIAL.sub(lambda match: printable(match[0]), text)


def valid_utf8(text: str) -> str:
    r"""Replace bytes that are not UTF-8 with \xNN. All characters stay, also control characters."""
    return _SURROGATE.sub(lambda match: _escape(match[0]), text)


def format_json(data: object, indent: int | None = None) -> str:
    """JSON that is safe for a terminal. A parser gets each string as `valid_utf8` returns it."""

    def escape(match: re.Match[str]) -> str:
        return match[0] if match[0].isprintable() else json.dumps(valid_utf8(match[0]))[1:-1]

    return _SPECIAL.sub(escape, json.dumps(data, indent=indent, ensure_ascii=False))


def escape_bytes(data: bytes) -> str:
    r"""Bytes as text. Printable UTF-8 stays as it is; other bytes, and backslashes, become \xNN."""
    text = data.decode("utf-8", "surrogateescape")
    if text.isprintable() and "\\" not in text:
        return text
    return "".join(each if each.isprintable() and each != "\\" else _hex_escapes(each) for each in text)


def with_node_names(text: str, names: Mapping[int, str]) -> str:
    """Add the name of each node after its number in a message, unless it is there: `node 1 (beta)`.

    Values in single quotes, the output of event scripts and the reason for a drain stay as they are.
    """

    def add_name(match: re.Match[str]) -> str:
        name = match[2] and names.get(int(match[2]))
        if not name or text.startswith((f" ({name}", f" '{name}'"), match.end(2)):
            return match[0]
        # If parentheses follow the number, the name becomes their first word.
        return f"{match[1]}{match[2]} ({name}" + (", " if match[3] else ")")

    return _NODE_OR_QUOTE.sub(add_name, text) if names else text


def _escape(character: str) -> str:
    if character == "\t":
        return " "
    byte = ord(character) - 0xDC00
    return f"\\x{byte:02x}" if 0x80 <= byte <= 0xFF else character.encode("unicode_escape").decode()


def _hex_escapes(character: str) -> str:
    return "".join(f"\\x{byte:02x}" for byte in character.encode("utf-8", "surrogateescape"))


def reason_text(text: str) -> str:
    """Make text fit for a reason: one line of printable characters, cut to the limit."""
    if text.isprintable() and len(text) * 4 <= REASON_TEXT_MAX:
        return text
    text = "".join(each if each.isprintable() else "?" for each in text)
    data = text.encode()
    if len(data) <= REASON_TEXT_MAX:
        return text
    return data[: REASON_TEXT_MAX - 3].decode(errors="ignore") + "…"
