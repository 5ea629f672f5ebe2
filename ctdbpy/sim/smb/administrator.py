# SPDX-License-Identifier: GPL-3.0-or-later
"""The commands that move addresses, as the controls that the tools send."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final

from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.smb.servers import DATABASE
from ctdbpy.sim.testbed import Testbed
from ctdbpy.sim.workloads.clients import Reply, SimClient
from ctdbpy.wire import packets
from ctdbpy.wire.addresses import AddrInfo
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import BROADCAST_CONNECTED, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.forwarding import CutRequest
from ctdbpy.wire.srvids import SRVID_DISABLE_IP_CHECK
from ctdbpy.wire.structures import PublicIp, SockAddr

#: A tool that moves an address disables takeover runs for this long. The real time would make runs long.
RUNS_DISABLED_S: Final = 2


class _Mover(SimClient):
    """Sends a node a control, and waits for the answer before the next. It gives up at the first error."""

    def __init__(self, node: SimNode, steps: Iterable[tuple[int, Control, bytes]]) -> None:
        self._steps = deque(steps)
        super().__init__(node, DATABASE, Control.DB_ATTACH)

    def on_reply(self, packet: Reply) -> None:
        if packet.status or not self._steps:
            self.node.later(0.0, self.hang_up)
            return
        if self.reqid == 1:
            seconds = U32.pack(RUNS_DISABLED_S)
            self.send(packets.ReqMessage(0, BROADCAST_CONNECTED, 0, 0, SRVID_DISABLE_IP_CHECK, seconds))
        pnn, opcode, data = self._steps.popleft()
        self.reqid += 1
        self.send(packets.ReqControl(0, pnn, 0, self.reqid, opcode, 0, 0, 0, data))


class Administrator:
    """Each command returns at once. One for a node that is down does nothing."""

    def __init__(self, cluster: Testbed) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._has_deleted = False

    def move(self, address: str, target: SimNode, *, is_planned: bool) -> None:
        """`ctdbctl ip move`, or else `ctdb moveip`."""
        if not target.is_serving:
            return
        self._world.log(f"{address} is moved to n{target.pnn} by {'ctdbctl' if is_planned else 'ctdb'}")
        request = PublicIp(target.pnn, SockAddr(address)).pack()
        steps = []
        for pnn in sorted(target.node.state.active(), key=lambda pnn: pnn == target.pnn):
            plain = Control.TAKEOVER_IP if pnn == target.pnn else Control.RELEASE_IP
            is_able = is_planned and not self._cluster.nodes[pnn].withheld_features
            steps.append((pnn, Control.MOVE_IP if is_able else plain, request))
        _Mover(target, steps)

    def drain(self, node: SimNode) -> None:
        self._order(node, "drained", Control.DISABLE_NODE if node.withheld_features else Control.DRAIN_NODE)

    def cut_clients(self, node: SimNode) -> None:
        """The deadline of a drain."""
        request = CutRequest(SockAddr(""), "the deadline has passed")
        self._order(node, "told to cut its clients off", Control.CUT_CLIENTS, request.pack())

    def disable(self, node: SimNode) -> None:
        self._order(node, "disabled", Control.DISABLE_NODE)

    def enable(self, node: SimNode) -> None:
        """This also gives up a drain."""
        self._order(node, "enabled", Control.ENABLE_NODE)

    def delete(self, address: str, nodes: Iterable[SimNode]) -> None:
        self._has_deleted = True
        for node in nodes:
            self._order(
                node, f"told to delete {address}", Control.DEL_PUBLIC_IP, AddrInfo(SockAddr(address)).pack()
            )

    def undo(self) -> None:
        """Enable all nodes, and give them all their addresses again."""
        for node in self._cluster.nodes:
            if node.is_up and node.node.state.own.flags & NodeFlag.PERMANENTLY_DISABLED:
                self.enable(node)
            if self._has_deleted:
                self._order(node, "told to load its addresses", Control.RELOAD_PUBLIC_IPS)
        self._has_deleted = False

    def _order(self, node: SimNode, text: str, opcode: Control, data: bytes = b"") -> None:
        if node.is_up:
            self._world.log(f"n{node.pnn} is {text}")
            self._cluster.send_control(node, opcode, data)
