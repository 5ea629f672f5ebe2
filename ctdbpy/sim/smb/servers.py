# SPDX-License-Identifier: GPL-3.0-or-later
"""The smbd processes of a cluster, and their open files and locks."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import Final

from ctdbpy.core import effects, inputs
from ctdbpy.sim.smb.hosts import SmbHost
from ctdbpy.sim.smb.network import Socket
from ctdbpy.sim.workloads.clients import Reply, SimClient
from ctdbpy.sim.world import World
from ctdbpy.wire import packets
from ctdbpy.wire.controls import Control
from ctdbpy.wire.samba_messages import MSG_SHUTDOWN, message_header

DATABASE: Final = "locking.tdb"
#: How long an smbd takes to register a connection, and to react to a message or a closed socket.
REGISTER_S: Final = (0.0, 0.02)
REACT_S: Final = (0.0, 0.002)
#: A paused smbd checks this often whether it may go on.
PAUSED_POLL_S: Final = 0.1
#: How long it takes to list the open files, and the share of such actions that fail.
ACTION_S: Final = (0.01, 0.4)
ACTION_FAILS_SHARE: Final = 0.05
_ACTIONS: Final = ("clients.busy_processes", "clients.holding_processes")


class Smbd(SimClient):
    """The process of one session. It exits with its last connection, and with the daemon."""

    PROGRAM = "smbd"

    def __init__(self, samba: Samba, host: SmbHost, pid: int) -> None:
        self.host = host
        self.pid = pid
        self.sockets: list[Socket] = []
        self.open_files = 0
        #: The lock that its client has been granted.
        self.lock = ""
        self._samba = samba
        #: Controls that wait for the answer to an earlier one, each with the socket that it registers.
        self._queue: deque[tuple[Control, bytes, Socket | None]] = deque(
            [(Control.REGISTER_SRVID, b"", None)]
        )
        self._registering: Socket | None = None
        super().__init__(host.node, DATABASE, Control.DB_ATTACH, pid)

    @property
    def is_running(self) -> bool:
        return not self.is_dead and not self.node.is_paused and self.pid not in self.host.paused_pids

    def adopt(self, socket: Socket) -> None:
        """Serve a connection: the first one, or another channel of the session."""
        self.sockets.append(socket)
        socket.on_server_closed = partial(self._react, partial(self._on_closed, socket))
        register = partial(self._enqueue, Control.TCP_CLIENT, socket.endpoints.pack(), socket)
        self.later(self._samba.random.uniform(*REGISTER_S), register)

    def on_reply(self, packet: Reply) -> None:
        """smbd only logs it if the daemon refuses a connection."""
        if self._registering is not None:
            self._registering.registered_s = self.world.now_s
        elif self.reqid == 1 and packet.status:
            self.exit()
        self._send_next()

    def exit(self) -> None:
        """The process ends, and the kernel closes its sockets."""
        if self.is_dead:
            return
        self._samba.remove(self)
        self.terminate()
        for each in self.sockets:
            self.host.close(each)
        self.node.later(0.0, self.hang_up)

    def _enqueue(self, opcode: Control, data: bytes, socket: Socket | None = None) -> None:
        self._queue.append((opcode, data, socket))
        if self.waiting_since_s is None:
            self._send_next()

    def _send_next(self) -> None:
        self._registering = None
        if self._queue and self.is_alive:
            opcode, data, self._registering = self._queue.popleft()
            self.control(opcode, data, self.pid if opcode is Control.REGISTER_SRVID else 0)

    def _handle_packet(self, packet: packets.Packet) -> None:
        shutdown = message_header(self.node.pnn, self.pid, MSG_SHUTDOWN)
        if isinstance(packet, packets.ReqMessage) and packet.data == shutdown:
            self._react(self.exit)
        super()._handle_packet(packet)

    def _on_closed(self, socket: Socket) -> None:
        if any(each.is_open_on_server for each in self.sockets):
            self._enqueue(Control.TCP_CLIENT_DISCONNECTED, socket.endpoints.pack())
        else:
            self.exit()

    def _react(self, reaction: Callable[[], None]) -> None:
        def run() -> None:
            if self.is_running:
                reaction()
            elif not self.is_dead:
                self.later(PAUSED_POLL_S, run)

        self.later(self._samba.random.uniform(*REACT_S), run)


class Samba:
    """All smbd processes, and the cluster's table of locks."""

    def __init__(self, world: World) -> None:
        self.random = Random(f"samba of {world.seed}")
        self.processes: dict[int, Smbd] = {}
        #: By name: the holder. A lock ends with its smbd, and if a recovery leaves that node out.
        self.locks: dict[str, Smbd] = {}
        #: Called before an smbd exits.
        self.on_exit: Callable[[Smbd], None] = lambda _smbd: None
        self._pids = count(20_000)

    def fork(self, host: SmbHost) -> Smbd:
        smbd = Smbd(self, host, next(self._pids))
        self.processes[smbd.pid] = smbd
        return smbd

    def remove(self, smbd: Smbd) -> None:
        self.on_exit(smbd)
        self.unlock(smbd)
        del self.processes[smbd.pid]

    def try_lock(self, smbd: Smbd, name: str) -> None:
        if self.locks.setdefault(name, smbd) is smbd:
            smbd.lock = name

    def unlock(self, smbd: Smbd) -> None:
        if self.locks.get(smbd.lock) is smbd:
            del self.locks[smbd.lock]
        smbd.lock = ""

    def leave_out(self, pnn: int) -> None:
        """The others have recovered without this node. Its smbds do not know that their locks are free."""
        self.locks = {name: smbd for name, smbd in self.locks.items() if smbd.node.pnn != pnn}

    def kill(self, pid: int) -> None:
        if pid in self.processes:
            self.processes[pid].exit()

    def on_node(self, pnn: int) -> list[Smbd]:
        return [each for each in self.processes.values() if each.node.pnn == pnn]

    def run_action(self, host: SmbHost, effect: effects.RunAction) -> None:
        """List the smbds with open files. The list is as old as possible when the daemon gets it."""
        assert json.loads(effect.request)["action"] in _ACTIONS, effect.request
        pids = [each.pid for each in self.on_node(host.pnn) if each.open_files]
        finished = inputs.ActionFinished(effect.request_id, json.dumps(pids).encode())
        if self.random.random() < ACTION_FAILS_SHARE:
            finished = inputs.ActionFinished(effect.request_id, error="smbstatus has failed")
        host.node.later(self.random.uniform(*ACTION_S), partial(host.node.step, finished))
