# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's numbered event log, for clients that watch the cluster.

Numbers only increase, also across restarts of the daemon. So a client that has read up to a number gets each
later event once. Source: docs/decisions/014-events-by-node-and-number.md.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from ctdbpy.core.procedures import Promise
from ctdbpy.wire.extensions import EVENTS_TOLD_MAX, NodeEvent, NodeEvents
from ctdbpy.wire.structures import Reason

EVENT_LOG_MAX: Final = 1000


class NodeEventLog:
    """The newest events that this node has noted itself, oldest first."""

    def __init__(self, first_number: int) -> None:
        self._next_number = first_number
        self._events: deque[NodeEvent] = deque()
        self._last_dropped = 0
        self._change: Promise[None] = Promise()

    def add(self, event: Reason) -> None:
        """Give an event its number."""
        self._events.append(NodeEvent(self._next_number, event))
        self._next_number += 1
        if len(self._events) > EVENT_LOG_MAX:
            self._last_dropped = self._events.popleft().number
        self._change.resolve(None)

    def after(self, number: int) -> NodeEvents:
        """The events with higher numbers, from the lowest on. There may be more than fit into one answer."""
        later = [each for each in self._events if each.number > number]
        return NodeEvents(self._last_dropped, tuple(later[:EVENTS_TOLD_MAX]))

    def next_change(self) -> Promise[None]:
        """A promise that is done when there is a new event."""
        if self._change.done:
            self._change = Promise()
        return self._change
