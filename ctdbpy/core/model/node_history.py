# SPDX-License-Identifier: GPL-3.0-or-later
"""What happened to each node, and why it has its flags, as far as this node knows.

Memory is limited: only the newest events are kept, and one reason for each flag of each node.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.conditions.encoding import printable
from ctdbpy.core.model.event_log import NodeEventLog
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.extensions import FLAGS, TROUBLE
from ctdbpy.wire.script_reports import format_report
from ctdbpy.wire.structures import Reason, reason_text

EVENTS_MAX: Final = 256

#: A node reports no more warnings than this.
WARNINGS_MAX: Final = 6

#: A placeholder reason until the node itself has sent one (`membership.flag_reasons`).
SELF_REPORTED: Final = codes.NOTE(text="it says so itself")


class NodeHistory:
    """Events, oldest first, and the reasons that still hold."""

    def __init__(self, pnn: int, first_number: int = 1) -> None:
        self._pnn = pnn
        self.own = NodeEventLog(first_number)
        self.events: deque[Reason] = deque(maxlen=EVENTS_MAX)
        self._flag_reasons: dict[int, dict[NodeFlag, Reason]] = {}
        self._warnings: dict[str, Reason] = {}

    def record(self, wall_us: int, kind: str, pnn: int, flags: NodeFlag, what: Condition | str) -> Reason:
        """Record that something happened to a node. Text is enough for what is only a record."""
        event = new_reason(wall_us, pnn, self._pnn, flags, kind, what)
        self.events.append(event)
        if what != SELF_REPORTED:
            self.own.add(event)
        return event

    def flags_changed(self, wall_us: int, pnn: int, old: NodeFlag, new: NodeFlag, why: Condition) -> None:
        """Record a change of flags. Each new flag keeps this reason until it is cleared."""
        event = self.record(wall_us, FLAGS, pnn, new, why)
        reasons = self._flag_reasons.setdefault(pnn, {})
        for flag in NodeFlag:
            if not new & flag:
                reasons.pop(flag, None)
            elif not old & flag:
                reasons[flag] = replace(event, flags=int(flag))
        reasons.pop(NodeFlag(0), None)
        if not new:
            reasons[NodeFlag(0)] = event

    def set_initial_reason(self, wall_us: int, pnn: int, flag: NodeFlag, why: Condition) -> None:
        """Set the reason for a flag that a node has from the start. This is not an event."""
        reason = new_reason(wall_us, pnn, self._pnn, flag, FLAGS, why)
        self._flag_reasons.setdefault(pnn, {})[flag] = reason

    def replace_reason(
        self, wall_us: int, kind: str, pnn: int, flag: NodeFlag, flags: NodeFlag, why: Condition
    ) -> None:
        """Replace the reason for a flag that a node has already."""
        event = self.record(wall_us, kind, pnn, flags, why)
        self._flag_reasons.setdefault(pnn, {})[flag] = replace(event, kind=FLAGS, flags=int(flag))

    def set_warning(
        self, wall_us: int, flags: NodeFlag, key: str, condition: Condition | None, *, is_urgent: bool = False
    ) -> None:
        """Set the warning with this key. None clears it."""
        known = self._warnings.get(key)
        before = None if known is None else known.condition
        if condition is not None and before != printable(condition):
            self._warnings[key] = replace(self.record(wall_us, TROUBLE, self._pnn, flags, condition), flags=0)
            if is_urgent and known is None:
                self._warnings = {key: self._warnings[key]} | self._warnings
        elif condition is None and before is not None:
            del self._warnings[key]
            self.record(wall_us, TROUBLE, self._pnn, flags, codes.ENDED(because=before))

    @property
    def warnings(self) -> tuple[Reason, ...]:
        """The warnings of this node: urgent ones, then the oldest."""
        return tuple(self._warnings.values())[:WARNINGS_MAX]

    def set_clock(self, shift_us: int) -> None:
        """This node's clock was set: move the times noted so far by the same amount."""

        def shift(reason: Reason) -> Reason:
            if reason.source != self._pnn:
                return reason
            return replace(reason, wall_us=max(reason.wall_us + shift_us, 0))

        self.events = deque(map(shift, self.events), maxlen=EVENTS_MAX)
        self._warnings = {key: shift(reason) for key, reason in self._warnings.items()}
        for reasons in self._flag_reasons.values():
            reasons.update({flag: shift(reason) for flag, reason in reasons.items()})

    def flag_reasons(self, pnn: int) -> dict[NodeFlag, Reason]:
        """Why a node has each of its flags, as far as this node knows. Flag 0: why it has none."""
        return self._flag_reasons.get(pnn, {})


def new_reason(wall_us: int, pnn: int, source: int, flags: int, kind: str, what: Condition | str) -> Reason:
    """A reason that is fit to be sent."""
    if isinstance(what, str):
        return Reason(wall_us, pnn, source, int(flags), kind, reason_text(what))
    return Reason(wall_us, pnn, source, int(flags), kind, reason_text(_as_text(what)), printable(what))


def _as_text(condition: Condition) -> str:
    """The text of a script's report has its level and its repair, as the script has printed them."""
    if condition.code == codes.ENDED and condition.because is not None:
        return codes.ENDED(because=codes.NOTE(text=_as_text(condition.because))).text
    return f"{condition.origin}: {format_report(condition)}" if condition.origin else condition.text
