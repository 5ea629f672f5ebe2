# SPDX-License-Identifier: GPL-3.0-or-later
"""A client that only reads records, as the connection does on which smbd lists directories."""

from __future__ import annotations

from typing import Protocol

from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.clients import COUNTER, OWN_THINK_S, Reply, SimClient
from ctdbpy.wire import packets
from ctdbpy.wire.constants import CallId
from ctdbpy.wire.controls import Control


class ReadObserver(Protocol):
    """The checker of reads."""

    def on_read_start(self, client: SimClient, key: bytes) -> None: ...

    def on_read_end(self, client: SimClient, counter: int) -> None: ...


class ReadingClient(SimClient):
    """Asks its daemon for the counter in one record after the other."""

    def __init__(self, node: SimNode, name: str, keys: list[bytes], observer: ReadObserver) -> None:
        self._keys = keys
        self._observer = observer
        super().__init__(node, name, Control.DB_ATTACH)

    def on_reply(self, packet: Reply) -> None:
        """The database is attached, or the data has arrived."""
        if isinstance(packet, packets.ReplyCall):
            self._observer.on_read_end(self, COUNTER.unpack(packet.data)[0] if packet.data else 0)
        elif packet.status != 0:
            self.terminate()
        self.pause(self.world.random.uniform(*OWN_THINK_S), self._read)

    def _read(self) -> None:
        if self.is_stopped or not self.is_alive:
            return
        key = self.world.random.choice(self._keys)
        self._observer.on_read_start(self, key)
        self.reqid += 1
        self.send(packets.ReqCall(0, 0, 0, self.reqid, 0, self.db_id, CallId.FETCH, 0, key, b""))
