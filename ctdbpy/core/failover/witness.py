# SPDX-License-Identifier: GPL-3.0-or-later
"""Sends the message IPREALLOCATED so that Samba's witness service does not hang.

rpcd_witness handles a message as soon as it reads it, also while it waits for an answer. Its handler asks for
the node map and for each active node's addresses, and discards all other answers. So a request that crosses
the message must not be answered before the handler has returned, and neither may the next message arrive.

Source: ctdb_read_req and ctdbd_all_ip_foreach in Samba's ctdbd_conn.c.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from ctdbpy.core.effects import DropClient
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import Client, State
from ctdbpy.wire.constants import BROADCAST_ACTIVE
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReqControl
from ctdbpy.wire.srvids import SRVID_IPREALLOCATED

_PROGRAM: Final = "rpcd_witness"
_POLL_S: Final = 0.005
#: A handler that has sent no request for this long is not waited for any more.
HANDLER_TIMEOUT_S: Final = 5.0


@dataclass(slots=True)
class _Listener:
    """A process of the witness service, from shortly before a message until it has handled it."""

    client: Client
    deferred: list[ReqControl] = field(default_factory=list)
    #: When the handler times out. None until the message is sent.
    deadline_s: float | None = None
    #: The nodes that the handler has yet to ask. None until it has begun.
    remaining_nodes: set[int] | None = None
    #: The last request that was attributed to the handler.
    last_request: ReqControl | None = None


class WitnessNotifier:
    """Notifies local clients of takeover runs.

    Runs that end while a message is handled share the next one.
    """

    def __init__(self, state: State, runner: Runner, routing: ControlRouter) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self._listeners: dict[int, _Listener] = {}
        #: The clients that may not have read the last message yet.
        self._unresponsive: set[int] = set()
        self._is_due = False

    def announce(self) -> None:
        """Send IPREALLOCATED to all local clients, as soon as that is safe."""
        state = self._state
        self._is_due = bool(self._listeners)
        if self._is_due:
            return
        for client_id in sorted(self._unresponsive.intersection(state.clients)):
            # Two unread messages would make it hang. Once disconnected it exits, and its clients register
            # again.
            state.emit(DropClient(client_id, f"{_PROGRAM} has not reacted to the last takeover run"))
        self._unresponsive.clear()
        self._add_listeners()
        if self._listeners:
            self._runner.spawn("tell the witness service", self._send())
        else:
            state.send_message(state.pnn, SRVID_IPREALLOCATED, b"")

    def try_defer(self, client: Client, control: ReqControl) -> bool:
        """Keep a client's control for later, and return True, if its answer would be discarded now."""
        self._unresponsive.discard(client.client_id)
        listener = self._listeners.get(client.client_id)
        if listener is None:
            return False
        if listener.deadline_s is not None and control.opcode == Control.GET_NODEMAP:
            if listener.last_request is not None and listener.last_request.opcode == Control.GET_NODEMAP:
                listener.deferred.append(listener.last_request)  # That one had crossed the message.
            listener.remaining_nodes = set(self._state.resolve_destination(BROADCAST_ACTIVE))
        elif listener.remaining_nodes is not None:
            listener.remaining_nodes.discard(control.destnode)
        else:
            listener.deferred.append(control)
            return True
        listener.last_request = control
        listener.deadline_s = self._state.now_s + HANDLER_TIMEOUT_S
        return False

    def _add_listeners(self) -> None:
        records = self._state.records
        for client_id, client in self._state.clients.items():
            if client.program.startswith(_PROGRAM) and records.has_srvid(client_id, SRVID_IPREALLOCATED):
                self._listeners.setdefault(client_id, _Listener(client))
                records.defer_calls(client_id)

    async def _send(self) -> None:
        state = self._state
        while any(self._awaits_answer(each.client) for each in self._listeners.values()):
            await self._runner.sleep(_POLL_S)
            self._add_listeners()
        self._is_due = False
        state.send_message(state.pnn, SRVID_IPREALLOCATED, b"")
        for listener in self._listeners.values():
            listener.deadline_s = state.now_s + HANDLER_TIMEOUT_S
        while self._listeners:
            await self._runner.sleep(_POLL_S)
            for listener in list(filter(self._handler_finished, self._listeners.values())):
                self._resume(listener)
        if self._is_due:
            self.announce()

    def _awaits_answer(self, client: Client) -> bool:
        state = self._state
        return client.client_id in state.clients and (
            client.pending_controls > 0 or state.records.awaits_call(client.client_id)
        )

    def _handler_finished(self, listener: _Listener) -> bool:
        assert listener.deadline_s is not None
        if listener.client.client_id not in self._state.clients:
            return True
        # The handler gives up at the first node that does not answer.
        target = self._state.peer(listener.last_request.destnode) if listener.last_request else None
        is_over = (
            listener.remaining_nodes == set()
            or (target is not None and not target.is_connected)
            or self._state.now_s >= listener.deadline_s
        )
        return is_over and not self._awaits_answer(listener.client)

    def _resume(self, listener: _Listener) -> None:
        state, client = self._state, listener.client
        del self._listeners[client.client_id]
        state.records.resume_calls(client.client_id)
        if client.client_id not in state.clients:
            return
        if listener.last_request is None and not listener.deferred:
            self._unresponsive.add(client.client_id)
        for control in listener.deferred:
            self._routing.on_client_control(client, control)
