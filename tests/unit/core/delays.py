# SPDX-License-Identifier: GPL-3.0-or-later
"""A cluster in which a test places a fault exactly: a late packet or end of a lease, or a wrong answer."""

from __future__ import annotations

from ctdbpy.core.inputs import MessageArrived, NodeControlArrived, ReplyArrived
from ctdbpy.wire.packets import ReplyControl
from ctdbpy.wire.records import RecBuffer
from tests.unit.core.clusters import Cluster


class DelayingCluster(Cluster):
    """While `guards_lag` is set, no node learns that it has lost or got its lease."""

    def __init__(self, count, **changes):
        self.guards_lag = False
        #: The packets that `delay` has held back, in order.
        self.delayed = []
        self._slow_link = None
        self._opcode = None
        self._answers = {}
        self._lost_buffer = None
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

    def answer_for(self, target, opcode, status=-1, data=b""):
        """Give the next such control for `target` this answer. The node itself does not see the control."""
        self._answers[target, opcode] = (status, data)

    def lose_records(self, source, target, db_id):
        """Drop the next message with records of this database from `source` to `target`."""
        self._lost_buffer = (source, target, RecBuffer(db_id).pack()[:4])

    @property
    def has_pending_fault(self):
        """True if a fault of `answer_for` or `lose_records` has not happened yet."""
        return bool(self._answers or self._lost_buffer)

    def _to(self, source, target, happened):
        opcode = happened.control.opcode if isinstance(happened, NodeControlArrived) else None
        if (source, target) == self._slow_link and (opcode == self._opcode or self.delayed):
            self.delayed.append(happened)
        elif (target, opcode) in self._answers:
            status, data = self._answers.pop((target, opcode))
            reply = ReplyControl(0, source, target, happened.control.reqid, status, data, "")
            super()._to(target, source, ReplyArrived(target, reply))
        elif (
            isinstance(happened, MessageArrived) and (source, target, happened.data[:4]) == self._lost_buffer
        ):
            self._lost_buffer = None
        else:
            super()._to(source, target, happened)

    def _look_at_leases(self):
        if not self.guards_lag:
            super()._look_at_leases()
