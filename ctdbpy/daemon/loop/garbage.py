# SPDX-License-Identifier: GPL-3.0-or-later
"""Frees reference cycles by the clock.

Python counts allocations for that, not bytes or time. With the daemon's threshold, it would keep some of the
cycles that recoveries and cancelled tasks leave, and the packets in them, for thousands of recoveries.
"""

from __future__ import annotations

import asyncio
import gc
import time
from typing import Final

INTERVAL_S: Final = 30.0
#: A collection stops the loop. With many objects it runs less often, for at most this share of the time.
_SHARE_MAX: Final = 0.0002


async def collect_periodically() -> None:
    """It searches only what was made since the daemon's `gc.freeze`."""
    took_s = 0.0
    while True:
        await asyncio.sleep(max(INTERVAL_S, took_s / _SHARE_MAX))
        began_s = time.thread_time()
        gc.collect()
        took_s = time.thread_time() - began_s
