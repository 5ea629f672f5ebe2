# SPDX-License-Identifier: GPL-3.0-or-later
"""Translates readings of another computer's monotonic clock, so that a late message is known to be late."""

from __future__ import annotations

from typing import Final

#: Seconds a second by which two clocks may drift apart. The kernel lets NTP correct a clock by as much.
DRIFT: Final = 0.0005


class OtherClock:
    """The fastest message so far tells how far the clocks are apart. Its own travel time is the error."""

    def __init__(self, there_s: float, here_s: float) -> None:
        """Begin with two readings of about the same moment."""
        self._offset_s = here_s - there_s
        self._there_s = there_s

    def here_s(self, there_s: float, arrived_s: float) -> float:
        """The time on our clock at which the other one showed `there_s`, as a message tells."""
        drift_s = DRIFT * max(0.0, there_s - self._there_s)
        self._offset_s = min(self._offset_s + drift_s, arrived_s - there_s)
        self._there_s = there_s
        return there_s + self._offset_s
