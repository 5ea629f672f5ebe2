# SPDX-License-Identifier: GPL-3.0-or-later
"""Turns what `monitor` scripts report, and scripts that hang, into warnings of this node."""

from __future__ import annotations

from typing import Final

from ctdbpy.core.events.events import EventResult
from ctdbpy.core.state import State
from ctdbpy.wire.script_reports import CLIENTS_CANNOT_WORK

#: A node sends only a few warnings, and scripts must leave room for the daemon's own.
REPORTS_MAX: Final = 4


class ScriptReports:
    """Each report is a warning of its own, so it keeps its age while others come and go."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._reports: list[str] = []
        self._hang = ""

    def on_hang(self, text: str) -> None:
        """A script hangs. If its last run has said what it waits for, that stays known."""
        if not self._hang.startswith(text):
            self._set_hang(text)

    def on_result(self, result: EventResult) -> None:
        """A `monitor` event has ended. After a timeout, the earlier reports stay."""
        if result.timed_out:
            self._set_hang(self._hang or result.text)
            return
        self._set_hang("")
        lines = result.text.splitlines() if result.is_good else []
        lines.sort(key=lambda line: CLIENTS_CANNOT_WORK not in line)
        if len(lines) > REPORTS_MAX:
            lines[REPORTS_MAX - 1 :] = ["event scripts report more problems: see 'ctdbctl script status'"]
        for line in (*lines, *self._reports):
            text = line if line in lines else ""
            self._state.set_warning(f"script {line}", text, is_urgent=CLIENTS_CANNOT_WORK in line)
        self._reports = lines

    def _set_hang(self, text: str) -> None:
        if text != self._hang:
            self._state.set_warning(f"hang {text}", text, is_urgent=True)
            self._state.set_warning(f"hang {self._hang}", "")
            self._hang = text
