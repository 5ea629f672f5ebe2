# SPDX-License-Identifier: GPL-3.0-or-later
"""Chooses the first event number at daemon start, so that event numbers increase across restarts."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Final

from ctdbpy.host.files.atomic import replace_file

log = logging.getLogger("ctdbpy.daemon")

#: An upper bound for the number of events between two restarts.
EVENTS_PER_RUN_MAX: Final = 10**9


def first_number(state: Path, pnn: int, now_us: int) -> int:
    """Return the first event number: the time, or a higher number if the clock was set back.

    now_us: microseconds since 1970. Programs in JavaScript read such numbers without a rounding error.
    """
    path = state / f"events.{pnn}"
    try:
        last = int(path.read_text())
    except (OSError, ValueError):
        last = 0
    number = max(now_us, last + EVENTS_PER_RUN_MAX)
    try:
        replace_file(path, f"{number}\n".encode(), 0o644)
    except OSError as error:
        log.warning(
            "cannot write '%s': %s; events may be missing in the API if the clock is set back",
            path,
            error.strerror,
        )
    return number
