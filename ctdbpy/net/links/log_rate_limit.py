# SPDX-License-Identifier: GPL-3.0-or-later
"""Rate limit for repeated log messages."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

LOG_INTERVAL_S: Final = 60.0
#: For messages that unauthenticated hosts can trigger at will.
UNTRUSTED_LOG_INTERVAL_S: Final = 3600.0
MESSAGES_MAX: Final = 100


class RateLimitedLog:
    """Suppresses messages that were logged recently."""

    def __init__(self, log: Callable[[str], None]) -> None:
        self._log = log
        #: Time at which each message may be logged again.
        self._suppressed_until_s: dict[str, float] = {}

    def log(self, text: str, interval_s: float = LOG_INTERVAL_S) -> None:
        """Log a message, unless it was logged less than `interval_s` ago."""
        now_s = asyncio.get_running_loop().time()
        if now_s < self._suppressed_until_s.get(text, 0.0):
            return
        if len(self._suppressed_until_s) >= MESSAGES_MAX:
            # A flood of different messages must not empty the table, or all would be logged again.
            del self._suppressed_until_s[
                min(self._suppressed_until_s, key=self._suppressed_until_s.__getitem__)
            ]
        self._suppressed_until_s[text] = now_s + interval_s
        self._log(text)
