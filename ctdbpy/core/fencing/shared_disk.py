# SPDX-License-Identifier: GPL-3.0-or-later
"""Evaluates the disk heartbeat: whether a lost node is dead or partitioned, and this node's disk path.

A node that alone has lost the shared disk cannot serve files from it, so it gives its addresses to others. If
all have lost it, no other node could serve them better, so no address moves.

Source: docs/decisions/016.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.inputs import DiskChanged, DiskPeerChanged, DiskPeerState, DiskState
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Procedure, Runner
from ctdbpy.core.state import State
from ctdbpy.policy.comparison import Report, is_better
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control

_KIND: Final = "disk"
#: A node that loses its lease self-fences at once, a little before the others declare it silent.
SELF_FENCE_LEAD_S: Final = 3.0
#: A node that has stopped writing counts as silent within this time. So any other node still writes.
DETECTION_MAX_S: Final = 7.0
#: If the disk is gone for all, the other nodes notice that within this time after this one.
NOTICE_SPREAD_S: Final = 3.0
PING_INTERVAL_S: Final = 0.5
PING_TIMEOUT_S: Final = 1.0
#: By the state of a node's path to the disk. A slow path neither works nor fails.
_REPORTS: Final = {DiskState.WORKS.value: {_KIND: True}, DiskState.LOST.value: {_KIND: False}}
#: What the disk says about a node that cannot be reached.
_EXPLANATIONS: Final = {
    DiskPeerState.ALIVE: "its network is cut: it still writes to the shared disk",
    DiskPeerState.QUIESCED: (
        "its network is cut: it still writes to the shared disk, and has given up its records and addresses"
    ),
    DiskPeerState.GONE: "its daemon has ended, as it has written to the shared disk",
    DiskPeerState.SILENT: "it is off or hangs: it does not write to the shared disk either",
}


class SharedDisk:
    """Keeps `state.disk`, and uses it to explain why nodes cannot be reached."""

    def __init__(self, state: State, runner: Runner, routing: ControlRouter) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        #: While the disk is lost here: the nodes whose reports are current. That of a stalled daemon is not.
        self._confirmed: set[int] = set()
        self._pings: Procedure[None] | None = None
        #: By pnn: the disk state that was last reported as the reason for its flags.
        self._reported_states: dict[int, DiskPeerState] = {}
        #: By pnn: since when its disk state has been the same.
        self._changed_s: dict[int, float] = {}
        #: What is wrong with the disk, "" if nothing is.
        self._error = ""
        self._is_reported = True
        #: When the disk state of a lost node is certain, although it has not changed.
        self.deadline_s: float | None = None

    def on_path_changed(self, changed: DiskChanged) -> None:
        """This node's path to the disk has changed."""
        state = self._state
        before, state.disk.state = state.disk.state, changed.state
        if changed.state is DiskState.WORKS and before in (DiskState.SLOW, DiskState.LOST):
            state.log(LogLevel.NOTICE, "the shared disk answers again")
        self._error = changed.text
        self._is_reported = False
        if self._pings is not None:
            self._pings.cancel()
        self._confirmed, self._pings = set(), None
        if changed.state is DiskState.LOST:
            self._pings = self._runner.spawn("confirm disk reports", self._confirm_reports())

    def on_peer_changed(self, report: DiskPeerChanged) -> None:
        """Another node's state on the disk has changed."""
        self._state.disk.peers[report.pnn] = report.state
        self._changed_s[report.pnn] = self._state.now_s

    def reconcile(self) -> None:
        """Find out whether this node alone has lost the disk, and explain lost nodes."""
        disk = self._state.disk
        if disk.state is None:
            return
        is_alone = disk.state is DiskState.LOST and self._has_better_peer(_REPORTS[disk.state.value])
        if is_alone != bool(disk.lost):
            disk.lost = codes.SHARED_DISK_LOST(error=self._error) if is_alone else None
            self._is_reported = False
        if not self._is_reported:
            self._is_reported = True
            self._report()
        self.deadline_s = None
        for pnn, peer_state in disk.peers.items():
            self._explain(pnn, peer_state)

    def wake(self, now_s: float) -> None:
        """Call `reconcile`."""
        self.reconcile()

    # -- helpers --------------------------------------------------------------------------------------

    async def _confirm_reports(self) -> None:
        """Ping each other node until it has had the time to notice a loss of its own, and to report it."""
        state = self._state
        noticed_s = state.now_s + NOTICE_SPREAD_S
        while True:
            pnns = set(state.connected()) - {state.pnn}
            if state.now_s >= noticed_s:
                pnns -= self._confirmed
            calls = {
                pnn: self._routing.call(pnn, Control.PING, timeout_s=PING_TIMEOUT_S) for pnn in sorted(pnns)
            }
            for pnn, call in calls.items():
                if (await call).status < 0:
                    self._confirmed.discard(pnn)
                else:
                    self._confirmed.add(pnn)
            await self._runner.sleep(PING_INTERVAL_S)

    def _has_better_peer(self, own: Report) -> bool:
        state = self._state
        if not state.lease.is_held:
            return False  # What is known about the others may be old.
        active = {node.pnn for node in state.others() if node.is_active}
        profiles = map(state.profiles.get, active & self._confirmed)
        return any(is_better(_REPORTS.get(profile.disk, {}), own) for profile in profiles if profile)

    def _report(self) -> None:
        disk, code = self._state.disk, codes.SHARED_DISK_SLOW
        if disk.state is DiskState.LOST:
            code = codes.SHARED_DISK_LOST_HERE if disk.lost else codes.SHARED_DISK_LOST_EVERYWHERE
        problem = code(error=self._error) if self._error or disk.state is DiskState.LOST else None
        if problem:
            self._state.log(LogLevel.WARNING, problem.text)
        self._state.set_warning("shared disk", problem)

    def _explain(self, pnn: int, peer_state: DiskPeerState) -> None:
        state = self._state
        node = state.peer(pnn)
        if node is None or node.flags & NodeFlag.DELETED:
            return
        if node.is_connected:
            self._reported_states.pop(pnn, None)
            return
        broken_s = state.liveness.link_broken_since_s.get(pnn, state.started_s)
        certain_s = broken_s + DETECTION_MAX_S
        if self._changed_s[pnn] < broken_s - SELF_FENCE_LEAD_S and state.now_s < certain_s:
            self.deadline_s = earliest(self.deadline_s, certain_s)
        elif self._reported_states.get(pnn) is not peer_state:
            self._reported_states[pnn] = peer_state
            if (explanation := _EXPLANATIONS.get(peer_state)) is not None:
                state.log(LogLevel.NOTICE, f"node {pnn}: {explanation}")
                flag, why = NodeFlag.DISCONNECTED, codes.DISK_HEARTBEAT_SEEN(explanation=explanation)
                state.history.replace_reason(state.wall_us, _KIND, pnn, flag, node.flags, why)
