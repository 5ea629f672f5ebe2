# SPDX-License-Identifier: GPL-3.0-or-later
"""Validates names from outside before they get into file names or line protocols.

Names arrive as bytes. Those that are not UTF-8 are decoded with surrogates, which usual encodings refuse.
"""

from __future__ import annotations

from typing import Final

# These two remain public names of this module.
from ctdbpy.wire.text import printable, with_node_names  # noqa: F401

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
