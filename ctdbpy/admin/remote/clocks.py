# SPDX-License-Identifier: GPL-3.0-or-later
"""Maps another host's monotonic clock to ours, so that delayed messages can be detected."""

from __future__ import annotations

from typing import Final

#: The maximum drift in seconds per second. This is the kernel's limit for NTP slewing.
MAX_DRIFT: Final = 0.0005


class RemoteClock:
    """Estimates the clock offset from the fastest message so far. The error is that message's latency."""

    def __init__(self, there_s: float, here_s: float) -> None:
        """Begin with two readings of about the same moment."""
        self._offset_s = here_s - there_s
        self._last_remote_s = there_s

    def here_s(self, there_s: float, arrived_s: float) -> float:
        """Convert the remote timestamp `there_s`, received at `arrived_s`, to our clock."""
        drift_s = MAX_DRIFT * max(0.0, there_s - self._last_remote_s)
        self._offset_s = min(self._offset_s + drift_s, arrived_s - there_s)
        self._last_remote_s = there_s
        return there_s + self._offset_s
