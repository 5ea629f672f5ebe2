# SPDX-License-Identifier: GPL-3.0-or-later
"""Answers a client that asks whether a process on another node exists, also if that node is out of reach.

smbd takes any error for "no", and then gives that process's locks and open files to another client. But the
sessions on an unreachable node go on unless a recovery leaves it out. So the answer is "no" only if the node
itself says so, or after such a recovery. Until then the question waits. If it cannot wait, the answer is
"yes", which destroys nothing.

Source: docs/decisions/026.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ctdbpy.core.messaging.remote_processes import RemoteProcesses
from ctdbpy.core.messaging.requests import OK, ClientRequester, ControlReply
from ctdbpy.core.messaging.routing import DISCONNECTED, NOT_CONNECTED, TIMED_OUT, ControlRouter
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import Client, State
from ctdbpy.wire.constants import ControlFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReqControl

#: Questions wait this long while this node is out of the cluster. That is enough for an election. After that,
#: the node has to get its databases frozen, and smbd may hold a record while it waits for the answer.
LEADERLESS_WAIT_S: Final = 1.0
_POLL_S: Final = 0.1
_CHECKS: Final = (Control.PROCESS_EXISTS, Control.CHECK_PID_SRVID)


class ProcessChecks:
    """Sends PROCESS_EXISTS and CHECK_PID_SRVID to other nodes. Within a site, the engine does while linked.

    why_not_serve: why this node has no lease or no leader, "" if it has both.
    """

    def __init__(
        self,
        state: State,
        runner: Runner,
        routing: ControlRouter,
        remote: RemoteProcesses,
        why_not_serve: Callable[[], str],
    ) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self._remote = remote
        self._why_not_serve = why_not_serve
        #: By pnn: done when that node is linked again or has been left out, at the latest after `_POLL_S`.
        self._decisions: dict[int, Promise[None]] = {}
        #: When questions stop waiting for this node's return to the cluster. None if it is in it.
        self._leaderless_until_s: float | None = None

    def try_handle(self, client: Client, control: ReqControl) -> bool:
        """Take this control if it asks about a process on another node."""
        state = self._state
        if control.opcode not in _CHECKS or control.flags & ControlFlag.NOREPLY:
            return False
        if control.destnode == state.pnn or state.peer(control.destnode) is None:
            return False
        client.pending_controls += 1
        self._runner.spawn("check a process", self._answer(client, control, bytes(control.data)))
        return True

    def reconcile(self) -> None:
        """Wake the questions that can be answered now."""
        if self._leaderless_until_s is not None and not self._is_out():
            self._leaderless_until_s = None
        for pnn in [pnn for pnn in self._decisions if not self._is_undecided(pnn)]:
            self._decisions.pop(pnn).resolve(None)

    async def _answer(self, client: Client, control: ReqControl, data: bytes) -> None:
        reply = await self._ask(control.destnode, Control(control.opcode), data, client.client_id)
        self._routing.send_reply(ClientRequester(client.client_id, control.reqid), reply)

    async def _ask(self, pnn: int, opcode: Control, data: bytes, client_id: int) -> ControlReply:
        state = self._state
        until_s = state.now_s + state.tunables.control_timeout
        if self._remote.is_known(pnn, data):
            return OK
        while True:
            reply = await self._routing.call(pnn, opcode, data, client_id=client_id)
            if reply.is_good:
                self._remote.add(pnn, data)
            if reply.error not in (NOT_CONNECTED, DISCONNECTED):
                return OK if reply.error == TIMED_OUT else reply
            if self._is_member_across_wan(pnn):
                # The main site serves on while such a link is broken, so its clients must not wait.
                return OK
            while self._is_undecided(pnn):
                if state.now_s >= until_s or not self._may_wait():
                    return OK
                if pnn not in self._decisions or self._decisions[pnn].done:
                    self._decisions[pnn] = self._runner.sleep(_POLL_S)
                await self._decisions[pnn]
            if pnn not in state.linked:
                return reply

    def _is_member_across_wan(self, pnn: int) -> bool:
        state = self._state
        return pnn in state.sites.members or (state.own.is_remote and pnn in state.membership.admitted)

    def _is_undecided(self, pnn: int) -> bool:
        return pnn not in self._state.linked and pnn in self._state.membership.lock_owners

    def _may_wait(self) -> bool:
        state = self._state
        if state.is_inactive or state.lease.exclusion_reason:
            return False
        if not self._is_out():
            return True
        if self._leaderless_until_s is None:
            self._leaderless_until_s = state.now_s + LEADERLESS_WAIT_S
        return state.now_s < self._leaderless_until_s

    def _is_out(self) -> bool:
        """True if the others may go on without this node, or if local programs can still lock records."""
        state = self._state
        is_open = state.lease.suspended and not all(each.is_closed for each in state.databases.values())
        return bool(self._why_not_serve() or state.lease.presumed_dead or is_open)
