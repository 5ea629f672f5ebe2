# SPDX-License-Identifier: GPL-3.0-or-later
"""A client that holds a lock, and wants those of other nodes' clients.

Like smbd, it asks whether each holder's process exists, and takes any error for "no".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.clients import OWN_THINK_S, Reply, SimClient
from ctdbpy.wire import packets
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import PidSrvid

#: Each node has one such client at a time, so all can use the same ids.
_PROCESS: Final = PidSrvid(4711, 0x4711)


class LockingClient(SimClient):
    """on_found_dead is called with this client and the holder whose lock it may take."""

    def __init__(
        self,
        node: SimNode,
        name: str,
        clients: Sequence[SimClient],
        on_found_dead: Callable[[SimClient, SimClient], None],
    ) -> None:
        self._clients = clients
        self._on_found_dead = on_found_dead
        #: It has registered its srvid, by which other nodes find it.
        self._holds_lock = False
        self._is_attached = False
        self._holder: SimClient | None = None
        super().__init__(node, name, Control.DB_ATTACH, _PROCESS.pid)

    def on_reply(self, packet: Reply) -> None:
        """The database is attached, the srvid is registered, or a question is answered."""
        assert isinstance(packet, packets.ReplyControl)
        if not self._is_attached:
            self._is_attached = True
            self.control(Control.REGISTER_SRVID, b"", _PROCESS.srvid)
            return
        self._holds_lock = True
        if self._holder is not None and packet.status != 0:
            self._on_found_dead(self, self._holder)
        self.pause(self.world.random.uniform(*OWN_THINK_S), self._ask)

    def _ask(self) -> None:
        if self.is_stopped or not self.is_alive:
            return
        holders = [
            each
            for each in self._clients
            if isinstance(each, LockingClient) and each._holds_lock and each is not self
        ]
        if not holders or self.is_locked_out:
            self.pause(OWN_THINK_S[1], self._ask)
            return
        self._holder = self.world.random.choice(holders)
        # The engine passes the first kind on by itself, and the core the second.
        questions = (
            (Control.CHECK_PID_SRVID, _PROCESS.pack()),
            (Control.PROCESS_EXISTS, _PROCESS.pack()[:4]),
        )
        opcode, data = self.world.random.choice(questions)
        self.reqid += 1
        self.send(packets.ReqControl(0, self._holder.node.pnn, 0, self.reqid, opcode, 0, 0, 0, data))
