# SPDX-License-Identifier: GPL-3.0-or-later
"""A client that opens and closes files, as smbd does. A file's record lists the clients that have it open.

The last close empties the record. So unlike counters, these records are vacuumed, and made again.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Protocol

from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.clients import FROZEN_RETRY_S, OWN_THINK_S, Reply, SimClient
from ctdbpy.sim.workloads.files import file_key
from ctdbpy.wire import packets
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader

OPENS: Final = "brlock.tdb"
#: The lmasters of every other key go by ranges, and those of the rest by a hash.
OPEN_KEYS: Final = tuple(
    file_key((1 << 20) + 32 * number) if number % 2 else b"file-%d" % number for number in range(48)
)
#: A client closes its oldest file when it has so many.
OPEN_FILES_MAX: Final = 3


class OpenObserver(Protocol):
    """The checker of these clients."""

    def register(self, client: OpeningClient) -> bytes:
        """Returns the name under which a new client appears in records."""

    def is_survivor(self, name: bytes) -> bool:
        """False if the client with this name has lost its session."""

    def on_read(self, client: OpeningClient, key: bytes, header: RecordHeader, names: set[bytes]) -> None:
        """A client has read a record on its dmaster."""


class OpeningClient(SimClient):
    """Opens the files with these keys in turn, and closes each a little later."""

    def __init__(self, node: SimNode, keys: Iterator[bytes], observer: OpenObserver) -> None:
        self._keys = keys
        self._observer = observer
        self._key = b""
        #: The oldest first.
        self.open_files: list[bytes] = []
        super().__init__(node, OPENS, Control.DB_ATTACH)
        self.name = observer.register(self)

    def on_reply(self, packet: Reply) -> None:
        """The database is attached, or the record has arrived."""
        if isinstance(packet, packets.ReplyCall):
            self._attempt()
        elif packet.status != 0:
            self.terminate()
        else:
            self._schedule_next()

    def _schedule_next(self) -> None:
        if self.is_stopped:
            return
        self._key = self.open_files[0] if len(self.open_files) >= OPEN_FILES_MAX else next(self._keys)
        self.pause(self.world.random.uniform(*OWN_THINK_S), self._attempt)

    def _attempt(self) -> None:
        if not self._observer.is_survivor(self.name):
            self.terminate()
            return
        if self.is_locked_out:
            self.pause(FROZEN_RETRY_S, self._attempt)
            return
        record = self.node.records.tdb(self.db_id).fetch(self._key)
        if record is None or RecordHeader.unpack(record).dmaster != self.node.pnn:
            self.request_record(self.db_id, self._key)
            return
        self._open_or_close(RecordHeader.unpack(record), set(record[RecordHeader.SIZE :].split()))
        self._schedule_next()

    def _open_or_close(self, header: RecordHeader, names: set[bytes]) -> None:
        key, records = self._key, self.node.records
        self._observer.on_read(self, key, header, names)
        names = set(filter(self._observer.is_survivor, names))
        if key in self.open_files:
            self.open_files.remove(key)
            names.remove(self.name)
        else:
            self.open_files.append(key)
            names.add(self.name)
        records.tdb(self.db_id).store(key, header.pack() + b" ".join(sorted(names)))
        if not names:
            records.schedule_deletion(self.db_id, header.pack(), key)


def random_keys(node: SimNode) -> Iterator[bytes]:
    """The first keys are busy. The last ones are rare enough to be vacuumed between two uses."""
    weights = [1 / rank for rank in range(1, len(OPEN_KEYS) + 1)]
    while True:
        yield node.world.random.choices(OPEN_KEYS, weights)[0]
