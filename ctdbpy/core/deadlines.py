# SPDX-License-Identifier: GPL-3.0-or-later
"""Points in time at which timers are due. None stands for a timer that is not set."""

from __future__ import annotations


def earliest(*moments_s: float | None) -> float | None:
    """The earliest of these deadlines, None if no timer is set."""
    # Each step of the core asks this many times. A loop is quicker than `min` over a generator.
    first_s = None
    for each_s in moments_s:
        if each_s is not None and (first_s is None or each_s < first_s):
            first_s = each_s
    return first_s
