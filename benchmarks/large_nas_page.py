# SPDX-License-Identifier: GPL-3.0-or-later
"""The web UI on a large NAS: how long Chromium takes for each view, and what an open overview costs."""

from __future__ import annotations

import os
import statistics
import sys
import time

from ctdbpy.lab.bed import Bed
from tests.cluster.api_server import spawn_api
from tests.cluster.page import VIEWS, Page, page_of

#: The overview repeats its rarest query but one within this time.
WATCH_S = 120.0
#: Prints the CPU ticks of a host's processes, and of their children that have ended.
_TICKS = (
    "cat /proc/[0-9]*/stat 2>/dev/null | sed 's/.*) //' | awk '{n += $12 + $13 + $14 + $15} END {print n}'"
)


def measure_page(bed: Bed, share: str, rounds: int) -> str:
    """A table of the views' times, and a line about the overview."""
    spawn_api(bed.lab, "n0")
    lines = ["| view | median, s | slowest, s |", "|---|---|---|"]
    with page_of(bed.lab) as page:
        for view in (*VIEWS, f"shares/smb/{share}"):
            times_s = [_load_s(page, view) for _ in range(rounds)]
            print(view, *(f"{each:.2f}" for each in times_s), file=sys.stderr, flush=True)
            lines.append(f"| {view} | {statistics.median(times_s):.2f} | {max(times_s):.2f} |")
        page.visit("overview")
        opened = _cores(bed)
    closed = _cores(bed)
    cost = f"The node uses {opened:.1%} of a core with an open overview, and {closed:.1%} without."
    return "\n".join([*lines, "", cost])


def _load_s(page: Page, view: str) -> float:
    """From following a link until the view shows all its answers, none of which the page had."""
    page.visit("events/jobs")
    page.browser.value("import('./store.js').then((store) => store.forgetAnswers())")
    began_s = time.monotonic()
    page.visit(view)
    return time.monotonic() - began_s


def _cores(bed: Bed) -> float:
    before = int(bed.lab.shell("n0", _TICKS))
    time.sleep(WATCH_S)
    return (int(bed.lab.shell("n0", _TICKS)) - before) / os.sysconf("SC_CLK_TCK") / WATCH_S
