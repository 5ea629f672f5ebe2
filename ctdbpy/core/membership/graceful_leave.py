# SPDX-License-Identifier: GPL-3.0-or-later
"""The last step of a graceful shutdown: the other nodes fetch the records that only this node has.

A volatile record is on the node that changed it last. If that node just exited, the others would continue
with older copies, as after a crash. So it becomes inactive first, as by `ctdb stop`. The recovery that
follows also fetches its copies (`recovery.inactive_copies`). That costs no further recovery: a member's
departure needs one in any case.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.flags import Flags
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.progress import LEAVING_STEP_TIMEOUT_S
from ctdbpy.core.state import NOBODY, State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.constants import INVALID_GENERATION, NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_RECONFIGURE
from ctdbpy.wire.structures import VnnMap

#: The longest wait until a leader asks for the copies. An election and a recovery usually take a tenth of it.
TIMEOUT_S: Final = 3.0
#: The longest wait in all, even with progress. The service manager kills the daemon after 90 s.
BUSY_TIMEOUT_S: Final = 30.0
#: How often to check whether another node is still active.
POLL_S: Final = 0.2
_POLL_CONTROLS: Final = (Control.GETVNNMAP, Control.GET_RECMODE)


class GracefulLeave:
    """Takes this node out of the cluster before it exits."""

    def __init__(self, state: State, runner: Runner, routing: ControlRouter, flags: Flags) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self._flags = flags
        self._recovered: Promise[None] = Promise()
        self._got_reconfigure = False

    async def leave(self) -> None:
        """Become inactive, and wait until the others have recovered without this node."""
        state = self._state
        if state.is_inactive or state.generation == INVALID_GENERATION or not self._has_successors():
            return
        if state.own.is_remote and state.is_recovering and state.membership.map_is_new:
            # The leader is still admitting this node. It has no records, and no recovery would follow.
            return
        began_s = state.now_s
        state.listen(SRVID_RECONFIGURE, self._on_reconfigure)
        self._flags.change_own(NodeFlag.STOPPED, NodeFlag(0), codes.NOTE(text="it shuts down"))
        try:
            while self._has_successors():
                if state.now_s >= self._deadline_s(began_s):
                    text = f"the others did not recover within {state.now_s - began_s:.0f} s"
                    state.log(LogLevel.WARNING, f"what clients changed here last may be lost: {text}")
                    return
                await self._runner.with_timeout(self._recovered, POLL_S, None)
                if self._recovered.done and await self._is_excluded():
                    return
        finally:
            state.unlisten(SRVID_RECONFIGURE)

    def _deadline_s(self, began_s: float) -> float:
        """Once a leader has asked for the copies, this node waits as long as that leader does."""
        progress = self._state.progress
        if progress.copies_awaited_s < began_s:
            return began_s + TIMEOUT_S
        progress_s = max(progress.copies_awaited_s, progress.last_s)
        return min(progress_s + LEAVING_STEP_TIMEOUT_S, began_s + BUSY_TIMEOUT_S)

    def _has_successors(self) -> bool:
        return any(node.is_active for node in self._state.main_others())

    def _on_reconfigure(self, _pnn: int, _data: bytes) -> None:
        self._got_reconfigure = True
        self._recovered.resolve(None)

    async def _is_excluded(self) -> bool:
        """True if a recovery without this node is done. An earlier one may have ended last."""
        self._recovered = Promise()
        if self._state.own.is_remote:
            # It is in no map. The leader fetches its records before each recovery.
            return self._got_reconfigure
        if self._state.leader in (NOBODY, self._state.pnn):
            return False
        # The leader has the new map before it fetches any record. So it must also have left recovery mode.
        requests = [self._routing.call(self._state.leader, each, timeout_s=POLL_S) for each in _POLL_CONTROLS]
        reply, recmode = [await answer for answer in requests]
        if recmode.status != RecoveryMode.NORMAL:
            return False
        try:
            return reply.is_good and self._state.pnn not in VnnMap.unpack(reply.data).map
        except ProtocolError:
            return False
