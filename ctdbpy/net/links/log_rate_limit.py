# SPDX-License-Identifier: GPL-3.0-or-later
"""Rate limit for repeated log messages."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

SAY_AGAIN_S: Final = 60.0
#: For messages that unauthenticated hosts can trigger at will.
SAY_STRANGERS_AGAIN_S: Final = 3600.0
SAID_MAX: Final = 100


class Sayings:
    """Suppresses messages that were logged recently."""

    def __init__(self, log: Callable[[str], None]) -> None:
        self._log = log
        #: Time at which each message may be logged again.
        self._said: dict[str, float] = {}

    def say(self, text: str, again_s: float = SAY_AGAIN_S) -> None:
        """Log a message, unless it was logged less than `interval_s` ago."""
        now_s = asyncio.get_running_loop().time()
        if now_s < self._said.get(text, 0.0):
            return
        if len(self._said) >= SAID_MAX:
            # A flood of different messages must not empty the table, or all would be logged again.
            del self._said[min(self._said, key=self._said.__getitem__)]
        self._said[text] = now_s + again_s
        self._log(text)
