# SPDX-License-Identifier: GPL-3.0-or-later
"""Sends controls of clients and procedures to the right nodes, and brings back the answers.

Source: docs/reference 5.7.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from ctdbpy.core import progress
from ctdbpy.core.effects import LogLevel, ReplyToClient, ReplyToNode, SendControl
from ctdbpy.core.messaging.requests import (
    ClientRequester,
    ControlReply,
    ControlRequest,
    LocalRequester,
    NodeRequester,
    Requester,
    refuse,
)
from ctdbpy.core.messaging.stragglers import Stragglers
from ctdbpy.core.procedures import Promise
from ctdbpy.core.state import Client, State
from ctdbpy.wire.constants import BROADCASTS, CONTROL_TIMED_OUT, CURRENT_NODE, ControlFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReplyControl, ReqControl

NOT_CONNECTED: Final = "ctdb_control to disconnected node"
TIMED_OUT: Final = CONTROL_TIMED_OUT
DISCONNECTED: Final = "node is disconnected"

# A plain number, because testing an IntFlag takes ten times as long.
_NOREPLY: Final = int(ControlFlag.NOREPLY)

# Request ids start and wrap as upstream's do, so that network traces of mixed clusters look alike.
_FIRST_REQID: Final = 0x7FFFFFFF - 200
_LAST_REQID: Final = 0x7FFFFFFF


@dataclass(frozen=True, slots=True)
class _Pending:
    """A control sent to another node. `on_reply` is called with the reply."""

    pnn: int
    opcode: int
    on_reply: Callable[[ControlReply], None]
    #: Where the answer goes in this node; None if a client sent the control.
    promise: Promise[ControlReply] | None
    #: If only time without progress counts: when it was sent, and its timeout.
    work: tuple[float, float] | None = None


class ControlRouter:
    """All controls that wait for an answer. Those for this node wait in `inbox` until `Node` serves them."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.inbox: deque[ControlRequest] = deque()
        self._pending: dict[int, _Pending] = {}
        self._local: dict[int, Promise[ControlReply]] = {}
        self.stragglers = Stragglers(self._state)
        self._deadlines: list[tuple[float, int]] = []
        self._last_reqid = _FIRST_REQID
        self.timeouts = 0

    # -- in -------------------------------------------------------------------------------------

    def on_client_control(self, client: Client, control: ReqControl) -> None:
        """A local client has sent a control, for any node."""
        state = self._state
        wants_reply = not control.flags & _NOREPLY
        destnode = state.pnn if control.destnode == CURRENT_NODE else control.destnode
        requester = ClientRequester(client.client_id, control.reqid) if wants_reply else None
        client.pending_controls += wants_reply
        if destnode in BROADCASTS:
            if wants_reply:
                self.send_reply(requester, refuse("cannot broadcast a control that wants a reply"))
                return
            for pnn in state.resolve_destination(destnode):
                self._forward(pnn, control, client, None)
            return
        self._forward(destnode, control, client, requester)

    def on_node_control(self, pnn: int, control: ReqControl) -> None:
        """Another node has sent a control to this one."""
        requester = None if control.flags & _NOREPLY else NodeRequester(pnn, control.reqid)
        self.inbox.append(ControlRequest(control, pnn, None, requester))

    def on_reply(self, pnn: int, reply: ReplyControl) -> bool:
        """Another node has answered. Returns True if nothing in this node is waiting for it now."""
        pending = self._pending.get(reply.reqid)
        if pending is None or pending.pnn != pnn:
            self._state.log(
                LogLevel.INFO,
                f"dropped an answer of node {pnn}: too late, or not asked for (reqid {reply.reqid})",
            )
            return True
        del self._pending[reply.reqid]
        is_awaited = pending.promise is not None and pending.promise.awaited
        pending.on_reply(ControlReply(reply.status, bytes(reply.data), reply.error))
        return not is_awaited

    def node_gone(self, pnn: int) -> None:
        """A node cannot be reached any more: fail the controls that it has not answered."""
        for reqid, pending in list(self._pending.items()):
            if pending.pnn == pnn:
                del self._pending[reqid]
                pending.on_reply(refuse(DISCONNECTED))

    # -- out ------------------------------------------------------------------------------------

    def call(
        self,
        pnn: int,
        opcode: Control,
        data: bytes = b"",
        *,
        srvid: int = 0,
        client_id: int = 0,
        flags: int = 0,
        timeout_s: float | None = None,
        is_work: bool = False,
    ) -> Promise[ControlReply]:
        """Send a control to a node, this one included. The promise always gets a reply, if only a failure.

        is_work: the timeout counts only time without progress (`core.progress`).
        """
        promise: Promise[ControlReply] = Promise()
        state = self._state
        reqid = self._new_reqid()
        if pnn == state.pnn:
            control = self._build_control(pnn, opcode, data, reqid, srvid, client_id, flags)
            self._local[reqid] = promise
            self.inbox.append(
                ControlRequest(control, pnn, state.clients.get(client_id), LocalRequester(reqid))
            )
        else:
            request = SendControl(pnn, reqid, opcode, srvid, client_id, flags, data)
            self._send(request, promise.resolve, timeout_s, promise, is_work=is_work)
        return promise

    def send_noreply(
        self, destnode: int, opcode: Control, data: bytes = b"", *, others_only: bool = False
    ) -> None:
        """Send a control that needs no answer, to a node or a broadcast address."""
        state = self._state
        for pnn in state.resolve_destination(destnode):
            flags = ControlFlag.NOREPLY
            if pnn != state.pnn:
                state.emit(SendControl(pnn, 0, opcode, 0, 0, flags, data))
            elif not others_only:
                control = self._build_control(pnn, opcode, data, 0, 0, 0, flags)
                self.inbox.append(ControlRequest(control, pnn, None, None))

    def send_reply(self, requester: Requester, reply: ControlReply) -> None:
        """Deliver the answer to a control."""
        match requester:
            case ClientRequester(client_id, reqid):
                if client := self._state.clients.get(client_id):
                    client.pending_controls -= 1
                    self._state.emit(ReplyToClient(client_id, reqid, reply.status, reply.data, reply.error))
            case NodeRequester(pnn, reqid):
                self._state.emit(ReplyToNode(pnn, reqid, reply.status, reply.data, reply.error))
            case LocalRequester(reqid):
                promise = self._local.pop(reqid, None)
                if promise is not None:
                    promise.resolve(reply)
            case None:
                pass

    # -- time -----------------------------------------------------------------------------------

    @property
    def deadline_s(self) -> float | None:
        """When the first unanswered control times out."""
        while self._deadlines and self._deadlines[0][1] not in self._pending:
            heapq.heappop(self._deadlines)
        return self._deadlines[0][0] if self._deadlines else None

    def wake(self, now_s: float) -> None:
        """Fail the controls that have timed out."""
        while self._deadlines and self._deadlines[0][0] <= now_s:
            reqid = heapq.heappop(self._deadlines)[1]
            pending = self._pending.get(reqid)
            if pending is not None and pending.work is not None:
                began_s, timeout_s = pending.work
                if (due_s := progress.deadline_s(began_s, self._state.progress.last_s, timeout_s)) > now_s:
                    heapq.heappush(self._deadlines, (due_s, reqid))
                    continue
            if pending is not None:
                del self._pending[reqid]
                self.timeouts += 1
                self._state.log(
                    LogLevel.WARNING, f"node {pending.pnn} did not answer control {pending.opcode} in time"
                )
                pending.on_reply(refuse(TIMED_OUT))

    # -- internals ------------------------------------------------------------------------------

    def _forward(self, pnn: int, control: ReqControl, client: Client, requester: Requester) -> None:
        state = self._state
        if pnn == state.pnn:
            self.inbox.append(ControlRequest(control, pnn, client, requester))
            return
        reqid = 0 if requester is None else self._new_reqid()
        request = SendControl(
            pnn, reqid, control.opcode, control.srvid, client.client_id, control.flags, bytes(control.data)
        )
        if requester is not None:
            self._send(request, partial(self.send_reply, requester), None, None)
        elif pnn in state.linked:
            state.emit(request)

    def _send(
        self,
        request: SendControl,
        on_reply: Callable[[ControlReply], None],
        timeout_s: float | None,
        promise: Promise[ControlReply] | None,
        *,
        is_work: bool = False,
    ) -> None:
        state = self._state
        if request.pnn not in state.linked:
            on_reply(refuse(NOT_CONNECTED))
            return
        limit_s = state.tunables.control_timeout if timeout_s is None else timeout_s
        work = (state.now_s, limit_s) if is_work else None
        self._pending[request.reqid] = _Pending(request.pnn, request.opcode, on_reply, promise, work)
        heapq.heappush(self._deadlines, (state.now_s + limit_s, request.reqid))
        state.emit(request)

    def _build_control(
        self, pnn: int, opcode: int, data: bytes, reqid: int, srvid: int, client_id: int, flags: int
    ) -> ReqControl:
        state = self._state
        return ReqControl(
            generation=state.generation,
            destnode=pnn,
            srcnode=state.pnn,
            reqid=reqid,
            opcode=opcode,
            srvid=srvid,
            client_id=client_id,
            flags=flags,
            data=data,
        )

    def _new_reqid(self) -> int:
        while True:
            self._last_reqid = 1 if self._last_reqid >= _LAST_REQID else self._last_reqid + 1
            if self._last_reqid not in self._pending and self._last_reqid not in self._local:
                return self._last_reqid
