# SPDX-License-Identifier: GPL-3.0-or-later
"""Points in time at which timers are due. None stands for a timer that is not set."""

from __future__ import annotations


def earliest(*deadlines_s: float | None) -> float | None:
    """The earliest of these deadlines, None if no timer is set."""
    # Each step of the core asks this many times. A loop is quicker than `min` over a generator.
    first_s = None
    for deadline_s in deadlines_s:
        if deadline_s is not None and (first_s is None or deadline_s < first_s):
            first_s = deadline_s
    return first_s
