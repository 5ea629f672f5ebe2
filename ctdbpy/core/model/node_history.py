# SPDX-License-Identifier: GPL-3.0-or-later
"""What happened to each node, and why it has its flags, as far as this node knows.

Memory is limited: only the newest events are kept, and one reason for each flag of each node.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from typing import Final

from ctdbpy.core.model.own_events import OwnEvents
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.structures import Reason, reason_text

EVENTS_MAX: Final = 256

#: Kinds of reasons: why a node has a flag, and why it is suspended.
FLAGS: Final = "flags"
SUSPENDED: Final = "suspended"
#: Kind of a problem that an administrator has to solve although the node serves.
TROUBLE: Final = "trouble"
#: A node reports no more warnings than this.
TROUBLES_MAX: Final = 6

#: A placeholder reason until the node itself has sent one (`membership.flag_reasons`).
SAYS_SO: Final = "it says so itself"


class NodeHistory:
    """Events, oldest first, and the reasons that still hold."""

    def __init__(self, pnn: int, first_number: int = 1) -> None:
        self._pnn = pnn
        self.own = OwnEvents(first_number)
        self.events: deque[Reason] = deque(maxlen=EVENTS_MAX)
        self._standing: dict[int, dict[NodeFlag, Reason]] = {}
        self._troubles: dict[str, Reason] = {}

    def note(self, wall_us: int, kind: str, pnn: int, flags: NodeFlag, text: str) -> Reason:
        """Record that something happened to a node."""
        event = Reason(wall_us, pnn, self._pnn, int(flags), kind, reason_text(text))
        self.events.append(event)
        if text != SAYS_SO:
            self.own.add(event)
        return event

    def flags_changed(self, wall_us: int, pnn: int, old: NodeFlag, new: NodeFlag, text: str) -> None:
        """Record a change of flags. Each new flag keeps this reason until it is cleared."""
        event = self.note(wall_us, FLAGS, pnn, new, text)
        standing = self._standing.setdefault(pnn, {})
        for flag in NodeFlag:
            if not new & flag:
                standing.pop(flag, None)
            elif not old & flag:
                standing[flag] = replace(event, flags=int(flag))
        standing.pop(NodeFlag(0), None)
        if not new:
            standing[NodeFlag(0)] = event

    def suppose(self, wall_us: int, pnn: int, flag: NodeFlag, text: str) -> None:
        """Set the reason for a flag that a node has from the start. This is not an event."""
        reason = Reason(wall_us, pnn, self._pnn, int(flag), FLAGS, reason_text(text))
        self._standing.setdefault(pnn, {})[flag] = reason

    def renew(self, wall_us: int, kind: str, pnn: int, flag: NodeFlag, flags: NodeFlag, text: str) -> None:
        """Replace the reason for a flag that a node has already."""
        event = self.note(wall_us, kind, pnn, flags, text)
        self._standing.setdefault(pnn, {})[flag] = replace(event, kind=FLAGS, flags=int(flag))

    def trouble(
        self, wall_us: int, flags: NodeFlag, what: str, text: str, *, is_urgent: bool = False
    ) -> None:
        """Set the warning with this key. An empty `text` clears it."""
        known = self._troubles.get(what)
        if text and (known is None or known.text != reason_text(text)):
            self._troubles[what] = replace(self.note(wall_us, TROUBLE, self._pnn, flags, text), flags=0)
            if is_urgent and known is None:
                self._troubles = {what: self._troubles[what]} | self._troubles
        elif not text and known is not None:
            del self._troubles[what]
            self.note(wall_us, TROUBLE, self._pnn, flags, f"over: {known.text}")

    @property
    def troubles(self) -> tuple[Reason, ...]:
        """The warnings of this node: urgent ones, then the oldest."""
        return tuple(self._troubles.values())[:TROUBLES_MAX]

    def set_clock(self, ahead_us: int) -> None:
        """This node's clock was set: move the times noted so far by the same amount."""

        def reset(reason: Reason) -> Reason:
            if reason.source != self._pnn:
                return reason
            return replace(reason, wall_us=max(reason.wall_us + ahead_us, 0))

        self.events = deque(map(reset, self.events), maxlen=EVENTS_MAX)
        self._troubles = {what: reset(reason) for what, reason in self._troubles.items()}
        for standing in self._standing.values():
            standing.update({flag: reset(reason) for flag, reason in standing.items()})

    def standing(self, pnn: int) -> dict[NodeFlag, Reason]:
        """Why a node has each of its flags, as far as this node knows. Flag 0: why it has none."""
        return self._standing.get(pnn, {})
