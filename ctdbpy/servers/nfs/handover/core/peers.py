# SPDX-License-Identifier: GPL-3.0-or-later
"""The reports of the other nodes, this node's own, and the barrier that they make."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ctdbpy.servers.nfs.handover.core.effects import Broadcast
from ctdbpy.servers.nfs.handover.core.model import Report
from ctdbpy.servers.nfs.handover.core.state import NEVER, State

INTERVAL_S: Final = 1.0
#: When the cluster changes, a report of this age is dropped: its node may have restarted meanwhile.
_DOUBTFUL_S: Final = 3.0
#: Nodes that have lost their link to this one cannot confirm anything. They need this long to notice the
#: loss and begin a grace period. It is also the time within which all nodes answer a new process.
NOTICE_S: Final = 3.0
#: No node waits longer for a silent one. This outlasts the pauses that the cluster tolerates by default.
TIMEOUT_S: Final = 15.0


class Peers:
    """A node without a report serves no NFS, or has just started."""

    def __init__(self, state: State, first_serial: int) -> None:
        self._state = state
        self.reports: dict[int, Report] = {}
        self.own = Report(first_serial)
        #: Since this process's start, each node has reported, or has had the time for that.
        self.are_known = False
        self._heard_s: dict[int, float] = {}
        #: The nodes whose server ran when their reports ended, until the cluster has gone on without them.
        self._missing: set[int] = set()
        self._sent_s = self._lost_s = NEVER

    def on_report(self, pnn: int, report: Report) -> None:
        if pnn != self._state.pnn and pnn in self._state.nodes:
            self.reports[pnn], self._heard_s[pnn] = report, self._state.now_s

    def drop_doubtful(self) -> None:
        """Forget the reports of nodes that are disconnected or silent."""
        for pnn in list(self.reports):
            if pnn not in self._state.nodes or self._age_s(pnn) > _DOUBTFUL_S:
                if self.reports.pop(pnn).server:
                    self._missing.add(pnn)
                self._lost_s = self._state.now_s

    @property
    def everyone(self) -> dict[int, Report]:
        """All reports, with this node's own."""
        return {**self.reports, self._state.pnn: self.own}

    @property
    def live(self) -> dict[int, Report]:
        """The reports of nodes that are still worth waiting for."""
        return {pnn: report for pnn, report in self.reports.items() if self._age_s(pnn) < TIMEOUT_S}

    @property
    def unheard(self) -> set[int]:
        """The other active nodes that send no reports."""
        active = {pnn for pnn, health in self._state.nodes.items() if health != "inactive"}
        return active - self.reports.keys() - {self._state.pnn}

    @property
    def may_miss_a_server(self) -> bool:
        """Whether a node that was cut off has neither been left out, nor reported again."""
        return bool(self._missing)

    def has_role(self, role: str) -> bool:
        """Whether another node's server still has the state of a role."""
        return any(role in each.serving or role in each.leaving for each in self.live.values())

    def lock_free_hosts(self, role: str) -> frozenset[str]:
        """The hosts that hold no lock through a moving role, as its last server or its next one reports."""
        last_pnn = self._state.records.of(role).pnn
        hosts: set[str] = set()
        for pnn, report in self.live.items():
            if pnn == last_pnn or role in report.arriving:
                hosts.update(report.lock_free.get(role, ()))
        return frozenset(hosts)

    def reconcile(self) -> None:
        state = self._state
        self._missing -= self.reports.keys()
        if state.is_in_service:
            self._missing &= self.unheard
        self.are_known |= (
            bool(state.nodes) and not self.unheard
        ) or state.now_s >= state.started_s + NOTICE_S

    def have_confirmed(self) -> bool:
        """Whether each node that can be asked has acted on this node's last report."""
        pnn, serial = self._state.pnn, self.own.serial
        return self.are_known and all(each.confirmed.get(pnn) == serial for each in self.live.values())

    def allow_release(self) -> bool:
        """Like `have_confirmed`, and the nodes that cannot be asked have noticed that."""
        return self.have_confirmed() and self._state.now_s >= self._lost_s + NOTICE_S

    def publish(self, report: Report, *, confirms: bool) -> None:
        """Send this node's report if it is due. confirms: this node has acted on all reports."""
        report = replace(report, serial=self.own.serial, confirmed=self.own.confirmed)
        if report != self.own:
            report = replace(report, serial=report.serial + 1)
        if confirms:
            report = replace(report, confirmed={pnn: each.serial for pnn, each in self.reports.items()})
        state, is_new, self.own = self._state, report != self.own, report
        # Until a new process has read the records, it does not know which roles its server still has.
        is_complete = state.has_records or state.now_s >= state.started_s + NOTICE_S
        if is_complete and (is_new or state.now_s >= self._sent_s + INTERVAL_S):
            self._sent_s = state.now_s
            state.effects.append(Broadcast(report))

    def _age_s(self, pnn: int) -> float:
        return self._state.now_s - self._heard_s[pnn]
