# SPDX-License-Identifier: GPL-3.0-or-later
"""A client's cursor in the event stream: the last event number that it has received from each node.

As text, `0-1766390400000017.1-1766390400000003`: node 0 up to …17, node 1 up to …03.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from ctdbpy.errors import InvalidArgument

Position = Mapping[int, int]

_PART: Final = re.compile(r"(\d{1,10})-(\d{1,20})")


def format_position(position: Position) -> str:
    return ".".join(f"{node}-{number}" for node, number in sorted(position.items()))


def parse_position(text: str) -> Position:
    """Parse a position; "" is before all events. Raises ClientError."""
    parts = [_PART.fullmatch(part) for part in text.split(".")] if text else []
    if None in parts:
        raise InvalidArgument(f"cannot go on after '{text[:100]}': it is not the position of an event")
    return {int(part[1]): int(part[2]) for part in parts if part is not None}
