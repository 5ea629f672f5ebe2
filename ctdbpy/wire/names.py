# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks and cleans text from outside before it gets into file names, line protocols, logs or terminals.

Names arrive as bytes. Those that are not UTF-8 are decoded with surrogates, which usual encodings refuse.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

#: IFNAMSIZ of linux/if.h without its NUL.
INTERFACE_NAME_MAX: Final = 15
#: The file's name is longer: it ends with the node's number, and gets a time if the file is damaged.
DATABASE_NAME_MAX: Final = 199


def why_not_interface(name: str) -> str:
    """Say why this cannot be the name of an interface; empty if it can."""
    is_name = (
        0 < len(name.encode("utf-8", "surrogateescape")) <= INTERFACE_NAME_MAX
        and name.isprintable()
        and "/" not in name
        and name.split() == [name]
    )
    return "" if is_name else f"{name!r} is not the name of an interface"


def why_not_file(name: str) -> str:
    """Say why a database, and so its file, cannot have this name; empty if it can."""
    if not name or "/" in name or name in (".", ".."):
        return "it is not a name for a file"
    if len(name.encode("utf-8", "surrogateescape")) > DATABASE_NAME_MAX:
        return f"it is longer than {DATABASE_NAME_MAX} bytes"
    return ""


#: Not before an ellipsis, where digits may have been cut off.
_NODE: Final = re.compile(r"\b([Nn]ode )(\d+)\b(?!…)( \()?")


def with_node_names(text: str, names: Mapping[int, str]) -> str:
    """Add the name of each node behind its number, unless it is there already: `node 1 (beta)`."""

    def named(found: re.Match[str]) -> str:
        name = names.get(int(found[2]), "")
        if not name or text.startswith((f" ({name}", f" '{name}'"), found.end(2)):
            return found[0]
        # Parentheses that follow the number already get the name as their first word.
        return f"{found[1]}{found[2]} ({name}" + (", " if found[3] else ")")

    return _NODE.sub(named, text) if names else text


def printable(text: str) -> str:
    """Make text safe for one line of a terminal: characters that are not printable become escapes."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else _escape(each) for each in text)


def _escape(character: str) -> str:
    if character == "\t":
        return " "
    byte = ord(character) - 0xDC00
    return f"\\x{byte:02x}" if 0x80 <= byte <= 0xFF else character.encode("unicode_escape").decode()
