# SPDX-License-Identifier: GPL-3.0-or-later
"""The last step of a graceful shutdown: the other nodes fetch the records that only this node has.

A volatile record is on the node that changed it last. If that node just exited, the others would continue
with older copies, as after a crash. So it becomes inactive first, as by `ctdb stop`. The recovery that
follows also fetches its copies (`recovery.inactive_copies`). That costs no further recovery: a member's
departure needs one in any case.

If the others have no majority without this node, it first waits until they have changed the quorum
(`membership.departures`).
"""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.departures import rule_for_the_rest
from ctdbpy.core.membership.flags import Flags
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.progress import LEAVING_STEP_TIMEOUT_S
from ctdbpy.core.quorum import SHRINKING, QuorumRule, parse_quorum_config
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
#: The longest wait for a change of the quorum. A lock program may take seconds; podman kills after 10 s.
QUORUM_TIMEOUT_S: Final = 6.0
#: Nodes that are shut down together know of each other after this time.
ANNOUNCEMENTS_S: Final = 0.05
#: How often to check whether another node is still active.
POLL_S: Final = 0.2
_QUORUM_POLL_S: Final = 0.02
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
        """Leave the quorum and the records to the other nodes."""
        if self._state.config.falls_back_to_lock and self._state.quorum_config.needs_majority:
            await self._runner.sleep(ANNOUNCEMENTS_S)
        until_s = self._state.now_s + QUORUM_TIMEOUT_S
        # In this order, because a stopped node gives a lease only to the leader, and stores no commit.
        await self._hand_over_quorum(until_s)
        await self._hand_over_records()
        if self._state.now_s < until_s:
            # Further nodes may have begun to shut down meanwhile.
            await self._hand_over_quorum(until_s)

    async def _hand_over_quorum(self, until_s: float) -> None:
        state = self._state
        if not all(state.has_feature(pnn, SHRINKING) for pnn in state.main_active()):
            return
        while state.has_majority and (rule := rule_for_the_rest(state)) and not self._is_agreed(rule):
            if state.now_s >= until_s:
                state.log(LogLevel.WARNING, f"the other nodes lose their quorum: it has not become {rule}")
                return
            await self._runner.sleep(_QUORUM_POLL_S)

    def _is_agreed(self, rule: QuorumRule) -> bool:
        """True if this node and the active ones go by this rule alone, and that recovery has ended."""
        state = self._state
        if state.is_recovering and not state.is_inactive:
            return False
        profiles = (state.profiles.get(pnn) for pnn in (state.pnn, *state.main_active()))
        configs = (parse_quorum_config(each.get("agreement")) for each in profiles if each)
        return all(each is not None and each.rules == (rule,) for each in configs)

    async def _hand_over_records(self) -> None:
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
