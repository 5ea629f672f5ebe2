# SPDX-License-Identifier: GPL-3.0-or-later
"""Turns what `monitor` scripts report, and scripts that hang, into warnings of this node."""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition, Level
from ctdbpy.core.events.events import EventResult
from ctdbpy.core.model.parts import Part
from ctdbpy.core.state import State
from ctdbpy.policy.comparison import Faults

#: A node sends only a few warnings, and scripts must leave room for the daemon's own.
REPORTS_MAX: Final = 4


class ScriptReports:
    """Each report is a warning of its own, so it keeps its age while others come and go."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._reports: list[Condition] = []
        self._hang: Condition | None = None
        #: Why each of the last two checks could not run.
        self._obstacles: tuple[Condition | None, Condition | None] = (None, None)

    def on_hang(self, hang: Condition) -> None:
        """A script hangs. If its last run has said what it waits for, that stays known."""
        if hang.because or self._hang is None or self._hang.fact("script") != hang.fact("script"):
            self._set_hang(hang)

    def forget_pass(self) -> None:
        """Until the next result, the other nodes are not told that this node's check works."""
        probes = self._state.parts.probes
        if probes.get(Part.CHECK) is None:
            probes.pop(Part.CHECK, None)

    def on_result(self, result: EventResult, known: Faults) -> None:
        """A `monitor` event has ended, which has gone on beyond the `known` faults.

        After a timeout, the earlier reports stay.
        """
        if result.timed_out:
            self._set_hang(self._hang or result.failure)
            return
        obstacle = next((each for each in result.conditions if each.code == codes.CHECK_CANNOT_RUN), None)
        self._obstacles = (self._obstacles[1], obstacle)
        if result.is_good:
            self._state.awaits_domain = any(each.code == codes.DOMAIN_AWAITED for each in result.conditions)
        still_hung = result.verdicts.hung | (known.hung & result.verdicts.pending)
        self._set_hang(self._hang if self._hang and self._hang.fact("script") in still_hung else None)
        reports = sorted(
            result.conditions if result.is_good else (), key=lambda each: (-each.level, bool(each.code.risk))
        )
        if len(reports) > REPORTS_MAX:
            reports[REPORTS_MAX - 1 :] = [codes.SCRIPT_REPORTS_OMITTED()]
        for each in (*reports, *self._reports):
            is_urgent = each.level is Level.ERROR
            self._state.set_warning(
                f"script {each!r}", each if each in reports else None, is_urgent=is_urgent
            )
        self._reports = reports

    def _set_hang(self, hang: Condition | None) -> None:
        probes, (earlier, last) = self._state.parts.probes, self._obstacles
        if hang and hang.because:  # A script that does not say what it waits for may only be slow.
            probes[Part.CHECK] = hang
        elif last and not earlier:
            probes.pop(Part.CHECK, None)  # Other nodes with the same fault have not run their checks yet.
        else:
            probes[Part.CHECK] = last
        if hang != self._hang:
            self._state.set_warning(f"hang {hang!r}", hang, is_urgent=True)
            self._state.set_warning(f"hang {self._hang!r}", None)
            self._hang = hang
