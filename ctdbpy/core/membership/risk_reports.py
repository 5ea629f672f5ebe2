# SPDX-License-Identifier: GPL-3.0-or-later
"""The standing risks of all nodes, which the status gets with their other conditions.

A node's survey reports its risks to its daemon (SRVID_RISKS). The daemon sends them to every connected node,
and to a node whose link has come up. They are no part of a node's status (`flag_reasons`): that has room for
six warnings, and risks would crowd out the report of a fault.

Source: docs/internals/protocol.md, "Own controls and messages".
"""

from __future__ import annotations

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.extensions import NodeRisks
from ctdbpy.wire.srvids import SRVID_RISKS


class RiskReports:
    """The last report about each node. One that restarts keeps its old report until it sends a new one."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._by_pnn: dict[int, NodeRisks] = {}
        #: Nodes that have received this node's current report.
        self._sent_to: set[int] = set()

    def begin(self) -> None:
        self._state.listen(SRVID_RISKS, self._on_report)

    def reconcile(self) -> None:
        """Send this node's report to connected nodes that do not have it yet."""
        state = self._state
        own = self._by_pnn.get(state.pnn)
        if own is None or state.linked == self._sent_to:
            return
        for pnn in sorted(state.linked - self._sent_to):
            state.send_message(pnn, SRVID_RISKS, own.pack())
        self._sent_to = set(state.linked)

    def known(self) -> tuple[NodeRisks, ...]:
        """The reports that name a risk."""
        return tuple(each for _pnn, each in sorted(self._by_pnn.items()) if each.lines)

    def _on_report(self, sender: int, data: bytes) -> None:
        state = self._state
        try:
            report = NodeRisks.unpack(data)
        except ProtocolError as reason:
            state.log(LogLevel.WARNING, f"risks from node {sender} dropped: {reason}")
            return
        # This node's own survey also reports for nodes of releases before 0.6.
        if sender not in (report.pnn, state.pnn) or state.peer(report.pnn) is None:
            state.log(LogLevel.WARNING, f"risks from node {sender} dropped: they are about node {report.pnn}")
            return
        if report.pnn == state.pnn and report != self._by_pnn.get(state.pnn):
            self._sent_to.clear()
        self._by_pnn[report.pnn] = report
