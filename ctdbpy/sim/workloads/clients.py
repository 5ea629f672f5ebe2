# SPDX-License-Identifier: GPL-3.0-or-later
"""Simulated local clients, which change records exactly as smbd does.

A client reads the record in its node's own TDB. If the node is dmaster, the client adds one to the counter in
the record. Otherwise it asks the daemon for the record, and tries again when the answer comes. Clients
continue while the daemon stalls. They hang in libtdb while a database is locked.
"""

from __future__ import annotations

import struct
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import Final

from ctdbpy.core import inputs
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.wire import packets
from ctdbpy.wire.codecs import Str0
from ctdbpy.wire.constants import CURRENT_NODE, CallFlag, CallId, RecordFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader, db_id_of

THINK_S: Final = (0.0002, 0.01)
#: Clients of private records pause longer. Otherwise they would make most of the changes.
OWN_THINK_S: Final = (0.01, 0.05)
FROZEN_RETRY_S: Final = 0.002
COUNTER: Final = struct.Struct("=Q")

Reply = packets.ReplyControl | packets.ReplyCall
#: Called when a client has changed a record, with: node, db_id, key, header, counter.
OnChange = Callable[[SimNode, int, bytes, RecordHeader, int], None]


def own_key(node: SimNode) -> bytes:
    """The key of the record that only one client of this node changes."""
    return f"own-{node.pnn}".encode()


def number_in(record: bytes | None) -> int:
    """The number in a record, 0 if it is missing or empty."""
    value = (record or b"")[RecordHeader.SIZE :]
    return COUNTER.unpack(value)[0] if value else 0


class SimClient(ABC):
    """A local client that is connected to its node's daemon and has one database attached."""

    #: The name of its program.
    PROGRAM = ""

    def __init__(self, node: SimNode, name: str, attach: Control, pid: int = 0) -> None:
        self.world = node.world
        self.node = node
        self.db_id = db_id_of(name)
        self.reqid = 0
        #: Since when the client waits for an answer; None if it does not.
        self.waiting_since_s: float | None = None
        self.is_stopped = False
        self.is_dead = False
        self._incarnation = node.incarnation
        self._received = b""
        self._client_id = node.records.add_client(pid=pid)
        node.on_client[self._client_id] = self._receive
        node.step(inputs.ClientConnected(self._client_id, pid or 1000 + self._client_id, 0, self.PROGRAM))
        self.control(attach, Str0.pack(name))

    @property
    def is_alive(self) -> bool:
        """True while its node runs and its connection to the daemon is open."""
        is_connected = self._client_id in self.node.on_client
        return not self.is_dead and self.node.is_running(self._incarnation) and is_connected

    @property
    def is_locked_out(self) -> bool:
        """True while the database is frozen: a real client would hang in libtdb until the thaw."""
        return self.node.workers.is_locked(self.db_id)

    def terminate(self) -> None:
        """The client's process ends."""
        self.is_dead = True

    def hang_up(self) -> None:
        """The daemon notices that the client has closed its socket."""
        self.node.records.close_client(self._client_id, "it has exited")
        self.node.pump()

    def control(self, opcode: Control, data: bytes, srvid: int = 0) -> None:
        """Send a control to the daemon. `on_reply` is called with the reply."""
        self.reqid += 1
        self.send(packets.ReqControl(0, CURRENT_NODE, 0, self.reqid, opcode, srvid, 0, 0, data))

    def request_record(self, db_id: int, key: bytes) -> None:
        """Ask the daemon to migrate a record to this node."""
        self.reqid += 1
        flags = CallFlag.IMMEDIATE_MIGRATION
        self.send(packets.ReqCall(0, 0, 0, self.reqid, flags, db_id, CallId.NULL, 0, key, b""))

    def send(self, packet: packets.Packet) -> None:
        """Write a packet to the daemon's socket. The daemon reads it when it can."""
        self.waiting_since_s = self.world.now_s
        self.node.records.feed_client(self._client_id, packet.encode(padded=False))
        self.node.later(0.0, self.node.pump)

    def later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Call `callback` after this time, or when the machine continues if it is paused then."""
        self.node.host_later(seconds, callback)

    def pause(self, seconds: float, callback: Callable[[], None]) -> None:
        """As `later`, but the pause may be longer while nothing happens in the cluster."""
        self.node.host_later(self.world.pause_s(seconds), callback)

    def _receive(self, data: bytes) -> None:
        self._received += data
        while (length := packets.peek_length(self._received)) is not None and len(self._received) >= length:
            packet = packets.decode(self._received[:length])
            self._received = self._received[length:]
            # The client wakes up a moment later. By then the record may have moved on to another node.
            self.later(self.world.random.expovariate(20000), partial(self._handle_packet, packet))

    def _handle_packet(self, packet: packets.Packet) -> None:
        if self.is_alive and isinstance(packet, Reply) and packet.reqid == self.reqid:
            self.waiting_since_s = None
            self.on_reply(packet)

    @abstractmethod
    def on_reply(self, packet: Reply) -> None:
        """Called with the answer to the last request."""


class CounterClient(SimClient):
    """Increases counters in the records of a volatile database."""

    def __init__(
        self,
        node: SimNode,
        name: str,
        keys: list[bytes],
        on_change: OnChange,
        think_s: tuple[float, float] = THINK_S,
    ) -> None:
        self._keys = keys
        self._think_s = think_s
        self._key = b""
        self._on_change = on_change
        super().__init__(node, name, Control.DB_ATTACH)

    def on_reply(self, packet: Reply) -> None:
        """The database is attached, or the record has arrived (and may have moved on already)."""
        if isinstance(packet, packets.ReplyCall):
            self._attempt()
        elif packet.status != 0:
            # The node has left the cluster meanwhile.
            self.is_dead = True
        else:
            self._schedule_next()

    def _schedule_next(self) -> None:
        if self.is_stopped:
            return
        self._key = self._choose_key()
        self.pause(self.world.random.uniform(*self._think_s), self._attempt)

    def _choose_key(self) -> bytes:
        return self.world.random.choice(self._keys)

    def _attempt(self) -> None:
        if not self.is_alive:
            return
        if self.is_locked_out:
            self.pause(FROZEN_RETRY_S, self._attempt)
            return
        tdb = self.node.records.tdb(self.db_id)
        record = tdb.fetch(self._key)
        if record is not None and len(record) >= RecordHeader.SIZE:
            header = RecordHeader.unpack(record)
            if header.dmaster == self.node.pnn and not header.flags & RecordFlag.RO_HAVE_DELEGATIONS:
                counter = number_in(record) + 1
                tdb.store(self._key, record[: RecordHeader.SIZE] + COUNTER.pack(counter))
                self._on_change(self.node, self.db_id, self._key, header, counter)
                self._schedule_next()
                return
        self.request_record(self.db_id, self._key)
