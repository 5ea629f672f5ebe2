# SPDX-License-Identifier: GPL-3.0-or-later
"""The pump: turns what happens on this host into inputs of the core, and executes the core's effects.

There is one thread with one loop. The record engine serves records inside `select`, so only controls,
messages for the core, disconnects and answers of child processes arrive here.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import time
from dataclasses import KW_ONLY, dataclass
from functools import partial

from ctdbpy.core import inputs
from ctdbpy.core.dispatch import execute_effect
from ctdbpy.core.node import Node
from ctdbpy.daemon.databases.lock_waiters import LockWaiters
from ctdbpy.daemon.databases.records import LocalRecords
from ctdbpy.daemon.loop import poller as pollers
from ctdbpy.daemon.loop.poller import Poller
from ctdbpy.daemon.node_host import NodeHost
from ctdbpy.engine import engine as upcalls
from ctdbpy.errors import HostError, ProtocolError
from ctdbpy.host.process.descriptions import describe_client
from ctdbpy.host.unix_socket import peer_credentials
from ctdbpy.wire import packets
from ctdbpy.wire.srvids import SRVID_HEARTBEAT, SRVID_LINK_KEYS, SRVID_PROBE_PATH

log = logging.getLogger("ctdbpy.daemon")

ACCEPT_BATCH = 64
#: If no descriptor is free for another client, try again after this time.
ACCEPT_RETRY_S = 0.2
#: Log that error again after this time at the earliest.
ACCEPT_LOG_INTERVAL_S = 60.0
#: If the wall clock differs by more than this from what the core knows, it was set or has drifted.
CLOCK_JUMP_S = 0.05


@dataclass(eq=False, repr=False)
class Pump:
    """Connects one node's core with its record engine and the host."""

    node: Node
    records: LocalRecords
    poller: Poller
    _: KW_ONLY
    listener: socket.socket
    waiters: LockWaiters
    host: NodeHost

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._accept_timer: asyncio.TimerHandle | None = None
        self._next_accept_log_s = 0.0
        self._pending: list[inputs.Input] = []
        self._wall_offset_s = self.node.state.wall_offset_s
        self._is_stepping = False

    def start(self, upcalls_fd: int) -> None:
        self._loop.add_reader(upcalls_fd, self.handle_upcalls)
        self._loop.add_reader(self.listener.fileno(), self._accept)
        self.waiters.start()
        self.host.workers.start()
        self.host.cluster_locks.start()
        self.records.listen_for_core(SRVID_HEARTBEAT)
        self.records.listen_for_core(SRVID_LINK_KEYS)
        self.records.listen_for_core(SRVID_PROBE_PATH)
        self.host.guard.start()
        self.host.addresses.start()
        self.step(inputs.Started())

    def stop_serving(self) -> None:
        """Stop accepting clients, nodes and jobs, and remove the public addresses."""
        self._loop.remove_reader(self.listener.fileno())
        for timer in (self._timer, self._accept_timer):
            if timer is not None:
                timer.cancel()
        self.host.links.stop()
        self.waiters.stop()
        self.host.workers.stop()
        self.host.cluster_locks.stop()
        self.host.guard.stop()
        self.host.addresses.stop()

    # -- inputs ---------------------------------------------------------------------

    def step(self, event: inputs.Input) -> None:
        """Give the core one input, and execute the effects that it returns.

        An effect can cause another input at once, for example if a link breaks while it is written to. That
        input waits until the effects before it are executed.
        """
        self._pending.append(event)
        if self._is_stepping:
            return
        self._is_stepping = True
        self._check_clock()
        try:
            while self._pending:
                for effect in self.node.step(self._loop.time(), self._pending.pop(0)):
                    execute_effect(effect, self.records, self.host)
        finally:
            self._is_stepping = False
        self._set_timer()

    def _check_clock(self) -> None:
        """Notify the core if the wall clock has jumped, because it reports wall-clock times."""
        offset_s = time.time() - self._loop.time()
        if abs(offset_s - self._wall_offset_s) > CLOCK_JUMP_S:
            self._wall_offset_s = offset_s
            self._pending.insert(0, inputs.ClockSet(offset_s))

    def _set_timer(self) -> None:
        deadline_s = self.node.deadline_s
        if self._timer is not None:
            if deadline_s is not None and self._timer.when() == deadline_s:
                return
            self._timer.cancel()
            self._timer = None
        if deadline_s is not None:
            self._timer = self._loop.call_at(deadline_s, self._time_elapsed)

    def _time_elapsed(self) -> None:
        self._timer = None
        self.step(inputs.TimeElapsed())

    def _accept(self) -> None:
        for _ in range(ACCEPT_BATCH):
            try:
                connection, _address = self.listener.accept()
            except (BlockingIOError, InterruptedError):
                return
            except OSError as error:
                self._pause_accepting(error)
                return
            credentials = peer_credentials(connection)
            if not credentials.is_trusted():
                log.warning("refused a client: %s is neither root nor the daemon's user", credentials)
                connection.close()
                continue
            connection.setblocking(False)
            try:
                client_id = self.poller.add_client(connection.detach(), credentials.pid)
            except HostError as error:
                log.error("cannot serve a client: %s", error)
                continue
            program = describe_client(credentials.pid)
            self.step(inputs.ClientConnected(client_id, credentials.pid, credentials.uid, program))

    def _pause_accepting(self, error: OSError) -> None:
        """Ignore the listener for a while: without free descriptors it makes the loop spin."""
        if self._loop.time() >= self._next_accept_log_s:
            self._next_accept_log_s = self._loop.time() + ACCEPT_LOG_INTERVAL_S
            log.error("cannot accept clients: %s; new ones wait until others disconnect", error.strerror)
        self._loop.remove_reader(self.listener.fileno())
        resume = partial(self._loop.add_reader, self.listener.fileno(), self._accept)
        self._accept_timer = self._loop.call_later(ACCEPT_RETRY_S, resume)

    def handle_upcalls(self) -> None:
        """Handle what the engine left to Python, in order."""
        for kind, number, second, data in self.records.pop_upcalls():
            self._handle_upcall(kind, number, second, data)

    def _handle_upcall(self, kind: int, number: int, second: int, data: bytes) -> None:
        match kind:
            case upcalls.CLIENT_CONTROL:
                self._handle_client_control(number, data)
            case upcalls.NODE_CONTROL | upcalls.NODE_REPLY | upcalls.KEEPALIVE:
                self._handle_node_packet(number, data)
            case upcalls.MESSAGE if second == SRVID_HEARTBEAT:
                self.host.guard.forward_heartbeat(number, data)
            case upcalls.MESSAGE if second == SRVID_LINK_KEYS:
                self.host.links.handle_key_ids(number, data)
            case upcalls.MESSAGE if second == SRVID_PROBE_PATH:
                self.host.links.path_mtu.check(int.from_bytes(data[:4], "little"))
            case upcalls.MESSAGE:
                self.step(inputs.MessageArrived(number, second, data))
            case upcalls.CLIENT_CLOSED:
                self.step(inputs.ClientGone(number, data.decode(errors="replace")))
            case upcalls.LINK_CLOSED:
                self.host.links.handle_closed(number, data.decode(errors="replace"))
            case upcalls.LOCK_WAIT:
                self.waiters.request_lock(number, data)
            case upcalls.LOCK_DROPPED:
                self.waiters.cancel_request(number, data)
            case upcalls.FAULT:
                what, _blank, text = data.decode().partition(" ")
                self.step(inputs.EngineFaultReported(what, number, second, text))
            case upcalls.REVOKE:
                key, nodes, buffer = upcalls.unpack_revoke(data)
                self.step(inputs.RevokeRequested(number, key, buffer, nodes))
            case upcalls.TRAVERSE_END:
                self.step(inputs.TraverseEnded(second, number))
            case upcalls.LEASE_LOST:
                self.host.guard.on_lease_expired()
            case pollers.BEHIND:
                self.step(inputs.ClientBehind(number, True))
            case pollers.DRAINED:
                self.host.workers.on_drained()
                self.step(inputs.ClientBehind(number, False))
            case _:
                raise AssertionError(f"unknown upcall {kind}")

    def _handle_client_control(self, client_id: int, data: bytes) -> None:
        try:
            packet = packets.decode(data)
        except ProtocolError as error:
            self.records.close_client(client_id, str(error))
            return
        if isinstance(packet, packets.ReqControl):
            self.step(inputs.ClientControlArrived(client_id, packet))

    def _handle_node_packet(self, pnn: int, data: bytes) -> None:
        try:
            packet = packets.decode(data)
        except ProtocolError as error:
            self.host.links.drop(pnn, str(error), forget=False)
            return
        match packet:
            case packets.ReqControl():
                self.step(inputs.NodeControlArrived(pnn, packet))
            case packets.ReplyControl():
                self.step(inputs.ReplyArrived(pnn, packet))
            case packets.ReqKeepalive():
                self.step(inputs.KeepaliveArrived(pnn, packet.version, packet.uptime_s))
            case _:
                pass
