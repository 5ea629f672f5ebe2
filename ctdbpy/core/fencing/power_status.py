# SPDX-License-Identifier: GPL-3.0-or-later
"""Ends the wait for a node whose heartbeats are late, if its fence device reports that it is off.

No timer can tell a pause from a death, but a power switch can. One or two nodes query it, which harms nobody,
and tell the others. Each of them then treats the node as if PauseTolerance were over. The leader still fences
the node before it recovers.

The report names the boot id of the node's guard. So a report that arrives late cannot hit a later boot.

Source: docs/decisions/010.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.fencing.device_monitor import FenceDeviceMonitor
from ctdbpy.core.inputs import HeartbeatsLate, PeerState, PeerStateChanged
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.constants import BROADCAST_CONNECTED, Capability
from ctdbpy.wire.fences import PoweredOff
from ctdbpy.wire.srvids import SRVID_POWERED_OFF

#: While a node is late, its devices are queried again this long after each answer.
INTERVAL_S: Final = 0.5
#: Another node may miss the heartbeats a moment sooner than this one. Its report counts for this long.
REPORT_TTL_S: Final = 1.0
#: So many nodes query the devices if the leader cannot. A controller allows only a few sessions.
_DEPUTIES: Final = 2


class PowerStatus:
    """on_peer_state: handles a new state of a node, as if the guard had reported it."""

    def __init__(
        self,
        state: State,
        runner: Runner,
        devices: FenceDeviceMonitor,
        on_peer_state: Callable[[PeerStateChanged], None],
    ) -> None:
        self._state = state
        self._runner = runner
        self._devices = devices
        self._on_peer_state = on_peer_state
        #: The (pnn, level) pairs that a procedure watches.
        self._watched: set[tuple[int, int]] = set()
        #: By pnn: the last report, the node that has made it, and until when it counts.
        self._reports: dict[int, tuple[PoweredOff, int, float]] = {}

    def begin(self) -> None:
        """Listen to the reports of all nodes, this one included."""
        self._state.listen(SRVID_POWERED_OFF, self._on_report)

    def on_late(self, late: HeartbeatsLate) -> None:
        """The heartbeats of a node are missing. Its next state ends that."""
        self._state.liveness.late[late.pnn] = late.boot_id
        self._state.liveness.quiet_since_s[late.pnn] = self._state.now_s - late.seconds
        self._apply_report(late.pnn)
        for level in self._devices.trusted_levels(late.pnn):
            if (late.pnn, level) not in self._watched:
                self._watched.add((late.pnn, level))
                self._runner.spawn(f"query the power of node {late.pnn}", self._watch(late.pnn, level))

    async def _watch(self, pnn: int, level: int) -> None:
        state = self._state
        while (boot_id := state.liveness.late.get(pnn)) is not None:
            is_off = self._is_asker() and await self._devices.is_off(pnn, level)
            if is_off and state.liveness.late.get(pnn) == boot_id:
                state.send_message(
                    BROADCAST_CONNECTED, SRVID_POWERED_OFF, PoweredOff(boot_id, pnn, level).pack()
                )
            await self._runner.sleep(INTERVAL_S)
        self._watched.remove((pnn, level))

    def _is_asker(self) -> bool:
        state = self._state
        heard = [pnn for pnn in state.connected() if pnn not in state.liveness.late]
        if state.leader in heard:
            return state.is_leader
        return (
            state.pnn
            in [pnn for pnn in heard if state.nodes[pnn].capabilities & Capability.RECMASTER][:_DEPUTIES]
        )

    def _on_report(self, source: int, data: bytes) -> None:
        state = self._state
        try:
            report = PoweredOff.unpack(data)
        except ProtocolError as reason:
            state.log(LogLevel.WARNING, f"power report from node {source} dropped: {reason}")
            return
        if state.peer(report.pnn) is not None:
            self._reports[report.pnn] = (report, source, state.now_s + REPORT_TTL_S)
            self._apply_report(report.pnn)

    def _apply_report(self, pnn: int) -> None:
        state = self._state
        if pnn not in self._reports:
            return
        report, source, until_s = self._reports[pnn]
        if state.now_s < until_s and state.liveness.late.get(pnn) == report.boot_id:
            text = f"its heartbeats are missing, and its fence device has told node {source} that it is off"
            self._on_peer_state(
                PeerStateChanged(pnn, PeerState.SILENT, text, codes.NODE_POWERED_OFF(reporter=source))
            )
            state.liveness.powered_off[pnn] = report.level
