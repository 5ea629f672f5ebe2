# SPDX-License-Identifier: GPL-3.0-or-later
"""What happened to each node, and why it has its flags, as far as this node knows.

Memory is limited: only the newest events are kept, and one reason for each flag of each node.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from typing import Final

from ctdbpy.core.model.event_log import NodeEventLog
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.structures import Reason, reason_text

EVENTS_MAX: Final = 256

#: Kinds of reasons: why a node has a flag, and why it is suspended.
FLAGS: Final = "flags"
SUSPENDED: Final = "suspended"
#: Kind of a problem that an administrator has to solve although the node serves.
WARNING: Final = "trouble"
#: A node reports no more warnings than this.
WARNINGS_MAX: Final = 6

#: A placeholder reason until the node itself has sent one (`membership.flag_reasons`).
SELF_REPORTED: Final = "it says so itself"


class NodeHistory:
    """Events, oldest first, and the reasons that still hold."""

    def __init__(self, pnn: int, first_number: int = 1) -> None:
        self._pnn = pnn
        self.own = NodeEventLog(first_number)
        self.events: deque[Reason] = deque(maxlen=EVENTS_MAX)
        self._flag_reasons: dict[int, dict[NodeFlag, Reason]] = {}
        self._warnings: dict[str, Reason] = {}

    def record(self, wall_us: int, kind: str, pnn: int, flags: NodeFlag, text: str) -> Reason:
        """Record that something happened to a node."""
        event = Reason(wall_us, pnn, self._pnn, int(flags), kind, reason_text(text))
        self.events.append(event)
        if text != SELF_REPORTED:
            self.own.add(event)
        return event

    def flags_changed(self, wall_us: int, pnn: int, old: NodeFlag, new: NodeFlag, text: str) -> None:
        """Record a change of flags. Each new flag keeps this reason until it is cleared."""
        event = self.record(wall_us, FLAGS, pnn, new, text)
        reasons = self._flag_reasons.setdefault(pnn, {})
        for flag in NodeFlag:
            if not new & flag:
                reasons.pop(flag, None)
            elif not old & flag:
                reasons[flag] = replace(event, flags=int(flag))
        reasons.pop(NodeFlag(0), None)
        if not new:
            reasons[NodeFlag(0)] = event

    def set_initial_reason(self, wall_us: int, pnn: int, flag: NodeFlag, text: str) -> None:
        """Set the reason for a flag that a node has from the start. This is not an event."""
        reason = Reason(wall_us, pnn, self._pnn, int(flag), FLAGS, reason_text(text))
        self._flag_reasons.setdefault(pnn, {})[flag] = reason

    def replace_reason(
        self, wall_us: int, kind: str, pnn: int, flag: NodeFlag, flags: NodeFlag, text: str
    ) -> None:
        """Replace the reason for a flag that a node has already."""
        event = self.record(wall_us, kind, pnn, flags, text)
        self._flag_reasons.setdefault(pnn, {})[flag] = replace(event, kind=FLAGS, flags=int(flag))

    def set_warning(
        self, wall_us: int, flags: NodeFlag, key: str, text: str, *, is_urgent: bool = False
    ) -> None:
        """Set the warning with this key. An empty `text` clears it."""
        known = self._warnings.get(key)
        if text and (known is None or known.text != reason_text(text)):
            self._warnings[key] = replace(self.record(wall_us, WARNING, self._pnn, flags, text), flags=0)
            if is_urgent and known is None:
                self._warnings = {key: self._warnings[key]} | self._warnings
        elif not text and known is not None:
            del self._warnings[key]
            self.record(wall_us, WARNING, self._pnn, flags, f"over: {known.text}")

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
