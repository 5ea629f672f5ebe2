# SPDX-License-Identifier: GPL-3.0-or-later
"""A cluster in which packets and the end of a lease can be late, so that a test can place a fault exactly."""

from __future__ import annotations

from ctdbpy.core.inputs import NodeControlArrived
from tests.unit.core.clusters import Cluster


class DelayingCluster(Cluster):
    """While `guards_lag` is set, no node learns that it has lost or got its lease."""

    def __init__(self, count, **changes):
        self.guards_lag = False
        #: The packets that `delay` has held back, in order.
        self.delayed = []
        self._slow_link = None
        self._opcode = None
        super().__init__(count, **changes)

    def delay(self, source, target, opcode):
        """Hold back the next such control from `source` to `target`, and all packets behind it."""
        self._slow_link, self._opcode = (source, target), opcode

    def advance_until_delayed(self):
        """Let time pass until the control is held back."""
        for _ in range(1000):
            if self.delayed:
                return
            self.advance(0.01)
        raise AssertionError(f"{self._opcode!r} was not sent")

    def end_delay(self):
        """Deliver the packets that were held back. They are lost if their link is down."""
        link, self._slow_link = self._slow_link, None
        delayed, self.delayed = self.delayed, []
        for happened in delayed:
            self._to(*link, happened)
        self._deliver()

    def _to(self, source, target, happened):
        is_first = isinstance(happened, NodeControlArrived) and happened.control.opcode == self._opcode
        if (source, target) == self._slow_link and (is_first or self.delayed):
            self.delayed.append(happened)
        else:
            super()._to(source, target, happened)

    def _look_at_leases(self):
        if not self.guards_lag:
            super()._look_at_leases()
