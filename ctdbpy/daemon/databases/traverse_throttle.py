# SPDX-License-Identifier: GPL-3.0-or-later
"""Slows a long traverse down while clients keep the node busy. At full speed it would starve them."""

from __future__ import annotations

from typing import Final

#: This many parts, of 128 KiB each, always come at full speed. smbd waits for traverses of small databases.
UNTHROTTLED_PARTS: Final = 8
#: From this many calls a second on, a node counts as busy. The number has to be low, because a traverse at
#: full speed can leave busy clients a tenth of their rate.
BUSY_CALLS_PER_S: Final = 300
#: The rate is that of the last one or two windows.
WINDOW_S: Final = 0.25
#: The delay after a part: 20 to 60 times as long as the nodes need for one part, depending on the CPU.
DELAY_S: Final = 0.028
#: Throttling stops after this fraction of TraverseTimeout, because a traverse that times out misses records.
TIMEOUT_FRACTION: Final = 0.6


class TraverseThrottle:
    """Throttles one traverse. `calls` is always the node's counter of record calls."""

    def __init__(self, now_s: float, calls: int, timeout_s: float) -> None:
        #: The time and the counter at the beginning of the last window, and of this one.
        self._previous_window = self._current_window = now_s, calls
        self._throttle_until_s = now_s + timeout_s * TIMEOUT_FRACTION
        self._parts = 0

    def should_delay(self, now_s: float, calls: int) -> bool:
        """Count one more part. Returns True if the next one has to wait for `DELAY_S`."""
        self._parts += 1
        if now_s - self._current_window[0] >= WINDOW_S:
            self._previous_window, self._current_window = self._current_window, (now_s, calls)
        since_s, calls_then = self._previous_window
        is_busy = calls - calls_then > BUSY_CALLS_PER_S * (now_s - since_s)
        return is_busy and self._parts > UNTHROTTLED_PARTS and now_s < self._throttle_until_s
