# SPDX-License-Identifier: GPL-3.0-or-later
"""The output of the demo and the soak: steps, a line of progress on a terminal, and a table at the end."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from typing import Final

#: Without a terminal, progress is printed this often, on lines of its own.
_PROGRESS_INTERVAL_S: Final = 5.0
_BAR_WIDTH: Final = 24


class Screen:
    """The output of one run."""

    def __init__(self) -> None:
        self._is_terminal = sys.stdout.isatty()
        self._began_s = time.monotonic()
        self._printed_s = 0.0
        self._has_line = False

    def step(self, text: str) -> None:
        """Print the heading of a new step."""
        self._end_line()
        print(f"\n== {text}", flush=True)
        self._printed_s = time.monotonic()

    def log(self, text: str) -> None:
        """Print what has just happened, with the time since the start."""
        self._end_line()
        print(f"   {time.monotonic() - self._began_s:6.1f} s  {text}", flush=True)

    def progress(self, fraction: float, text: str) -> None:
        """Show the progress of something long; `fraction` goes from 0 to 1."""
        full = round(_BAR_WIDTH * min(1.0, fraction))
        line = f"[{'#' * full}{'.' * (_BAR_WIDTH - full)}] {text}"
        if self._is_terminal:
            print(f"\r             {line}\x1b[K", end="", flush=True)
            self._has_line = True
        elif time.monotonic() - self._printed_s >= _PROGRESS_INTERVAL_S:
            self._printed_s = time.monotonic()
            self.log(line)

    def table(self, rows: Sequence[tuple[str, str, bool | None]]) -> None:
        """Print the results: label, value, and whether the check passed (None: informational)."""
        self._end_line()
        width = max(len(label) for label, _, _ in rows)
        for label, value, passed in rows:
            mark = {None: "  ", True: "ok", False: "NO"}[passed]
            print(f"   {mark}  {label:<{width}}  {value}", flush=True)

    def _end_line(self) -> None:
        if self._has_line:
            print(flush=True)
            self._has_line = False
