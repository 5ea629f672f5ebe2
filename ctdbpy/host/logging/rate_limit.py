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
BURST: Final = 1000
LINES_PER_S: Final = 5.0
#: How often the number of suppressed lines is reported.
REPORT_INTERVAL_S: Final = 10.0
_BUCKETS_MAX: Final = 1000
#: Lines are similar if they begin alike, not counting numbers and quoted texts.
_VARIABLE_PARTS: Final = re.compile(r"'[^']*'|\d+")
_KEY_CHARACTERS: Final = 60


@dataclass(slots=True)
class _Bucket:
    tokens: float
    updated_s: float
    suppressed: int = 0
    reported_s: float = 0.0


class LogRateLimiter:
    """Decides which lines are written. It has no clock; callers pass the time."""

    def __init__(self) -> None:
        self._buckets: dict[str, _Bucket] = {}
        self._unreported: dict[str, _Bucket] = {}

    def allow(self, text: str, now_s: float) -> bool:
        """Return whether to write this line. If not, it is counted."""
        key = _VARIABLE_PARTS.sub("#", text[: 2 * _KEY_CHARACTERS])[:_KEY_CHARACTERS]
        bucket = self._buckets.get(key)
        if bucket is None:
            if len(self._buckets) >= _BUCKETS_MAX:
                self._buckets = dict(self._unreported)
            bucket = self._buckets[key] = _Bucket(BURST, now_s)
        bucket.tokens = min(float(BURST), bucket.tokens + (now_s - bucket.updated_s) * LINES_PER_S)
        bucket.updated_s = now_s
        if bucket.tokens >= 1:
            bucket.tokens -= 1
            return True
        if key not in self._unreported:
            bucket.reported_s = now_s
            self._unreported[key] = bucket
        bucket.suppressed += 1
        return False

    def summaries(self, now_s: float, *, flush: bool = False) -> Iterator[str]:
        """Yield the summaries of suppressed lines that are due; with `flush`, all of them."""
        for key, bucket in list(self._unreported.items()):
            if flush or now_s - bucket.reported_s >= REPORT_INTERVAL_S:
                del self._unreported[key]
                yield f"left out {bucket.suppressed} more lines like '{key}'"
                bucket.suppressed = 0
