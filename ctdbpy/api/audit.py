# SPDX-License-Identifier: GPL-3.0-or-later
"""The audit log, with a rate limit for refusals: any host can cause those, and must not fill the disk."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from typing import Final

audit = logging.getLogger("ctdbpy.api.audit")

_PERIOD_S: Final = 60.0
#: The limit of different refusals that are logged in one period.
REFUSALS_MAX: Final = 30


class RefusalLog:
    """Logs each different refusal at once, and the number of repetitions at the end of the period."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._omitted = 0

    def add(self, line: str) -> None:
        if not self._counts:
            asyncio.get_running_loop().call_later(_PERIOD_S, self.flush)
        if line not in self._counts:
            if len(self._counts) >= REFUSALS_MAX:
                self._omitted += 1
                return
            audit.info("%s", line)
        self._counts[line] += 1

    def flush(self) -> None:
        """End the period."""
        for line, count in self._counts.items():
            if count > 1:
                audit.info("%s (%d times in all)", line, count)
        if self._omitted:
            audit.info("%d other refusals were not logged", self._omitted)
        self._counts.clear()
        self._omitted = 0
