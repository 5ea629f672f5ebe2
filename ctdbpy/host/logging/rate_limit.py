# SPDX-License-Identifier: GPL-3.0-or-later
"""Rate-limits similar log lines with token buckets, and counts the suppressed ones.

Other machines can cause such lines without end, and the log is rotated only once a day.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

#: The burst size and the sustained rate for similar lines.
AT_ONCE: Final = 1000
A_SECOND: Final = 5.0
#: How often the number of suppressed lines is reported.
TOLD_EVERY_S: Final = 10.0
_KINDS_MAX: Final = 1000
#: Lines are similar if they begin alike, not counting numbers and quoted texts.
_CHANGING: Final = re.compile(r"'[^']*'|\d+")
_KIND_CHARACTERS: Final = 60


@dataclass(slots=True)
class _Kind:
    left: float
    at_s: float
    left_out: int = 0
    told_s: float = 0.0


class Floods:
    """Decides which lines are written. It has no clock; callers pass the time."""

    def __init__(self) -> None:
        self._kinds: dict[str, _Kind] = {}
        self._behind: dict[str, _Kind] = {}

    def admits(self, text: str, now_s: float) -> bool:
        """Return whether to write this line. If not, it is counted."""
        name = _CHANGING.sub("#", text[: 2 * _KIND_CHARACTERS])[:_KIND_CHARACTERS]
        kind = self._kinds.get(name)
        if kind is None:
            if len(self._kinds) >= _KINDS_MAX:
                self._kinds = dict(self._behind)
            kind = self._kinds[name] = _Kind(AT_ONCE, now_s)
        kind.left = min(float(AT_ONCE), kind.left + (now_s - kind.at_s) * A_SECOND)
        kind.at_s = now_s
        if kind.left >= 1:
            kind.left -= 1
            return True
        if name not in self._behind:
            kind.told_s = now_s
            self._behind[name] = kind
        kind.left_out += 1
        return False

    def left_out(self, now_s: float, *, at_end: bool = False) -> Iterator[str]:
        """Yield the summaries of suppressed lines that are due; with `flush`, all of them."""
        for name, kind in list(self._behind.items()):
            if at_end or now_s - kind.told_s >= TOLD_EVERY_S:
                del self._behind[name]
                yield f"left out {kind.left_out} more lines like '{name}'"
                kind.left_out = 0
