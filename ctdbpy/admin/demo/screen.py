# SPDX-License-Identifier: GPL-3.0-or-later
"""The output of the demos and the soak: steps, a line of progress on a terminal, and a table at the end."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, TextIO

#: Without a terminal, progress is printed this often, on lines of its own.
_PROGRESS_INTERVAL_S: Final = 5.0
_BAR_WIDTH: Final = 24


class Screen:
    """The output of one run, by default on stdout. Several threads may use it."""

    def __init__(self, stream: TextIO | None = None) -> None:
        self._stream = stream or sys.stdout
        self._is_terminal = self._stream.isatty()
        self._began_s = self._printed_s = time.monotonic()
        self._has_open_line = False
        self._lock = threading.Lock()

    def step(self, text: str) -> None:
        """Print the heading of a new step."""
        self._print(f"\n== {text}")

    def log(self, text: str) -> None:
        """Print what has just happened, with the time since the start."""
        self._print(f"   {time.monotonic() - self._began_s:6.1f} s  {text}")

    def progress(self, fraction: float, text: str) -> None:
        """Show the progress of something long; `fraction` goes from 0 to 1."""
        full = round(_BAR_WIDTH * min(1.0, fraction))
        line = f"[{'#' * full}{'.' * (_BAR_WIDTH - full)}] {text}"
        if self._is_terminal:
            self._print(f"\r             {line}\x1b[K", stays_open=True)
        elif self._silence_s() >= _PROGRESS_INTERVAL_S:
            self.log(line)

    def table(self, rows: Sequence[tuple[str, str, bool | None]]) -> None:
        """Print the results: label, value, and whether the check passed (None: informational)."""
        width = max(len(label) for label, _, _ in rows)
        for label, value, passed in rows:
            mark = {None: "  ", True: "ok", False: "NO"}[passed]
            self._print(f"   {mark}  {label:<{width}}  {value}")

    @contextmanager
    def keepalive(self, interval_s: float = 10.0) -> Iterator[None]:
        """Within the block, print a line whenever nothing was printed for `interval_s`."""
        stopping = threading.Event()

        def break_silences() -> None:
            # If the output is closed, the main thread reports that at its next line.
            with suppress(OSError):
                while not stopping.wait(interval_s - self._silence_s()):
                    if self._silence_s() >= interval_s:
                        self.log("  still working")

        thread = threading.Thread(target=break_silences, daemon=True)
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()

    def _silence_s(self) -> float:
        return time.monotonic() - self._printed_s

    def _print(self, text: str, *, stays_open: bool = False) -> None:
        with self._lock:
            if self._has_open_line and not stays_open:
                self._stream.write("\n")
            self._stream.write(text if stays_open else f"{text}\n")
            self._stream.flush()
            self._has_open_line = stays_open
            self._printed_s = time.monotonic()
