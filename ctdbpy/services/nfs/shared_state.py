# SPDX-License-Identifier: GPL-3.0-or-later
"""The NFS state that all nodes share: which node is the lock node, and which clients hold locks.

It is in a persistent database, so every node has a copy on its own disk, which survives the loss of any node.

    lock-node               PNN EPOCH
    waiting                 the EPOCH whose lock node waits for the file system to release the old locks
    client@CLIENT           the EPOCH in which it was recorded to hold locks at the lock node
    client@CLIENT@SERVER    the same without a lock node, at the public address SERVER
    version-4@PNN           the NFSv4 clients of a node, by its server's own names: a list in JSON
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Self

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import Database, attach, read_all, read_locked
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import ClientError
from ctdbpy.services.runtime import configured
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.wire.constants import BROADCAST_CONNECTED, DbFlag, NodeFlag
from ctdbpy.wire.records import RecordHeader

DATABASE: Final = "ctdb_nfs.tdb"
_LOCK_NODE: Final = b"lock-node"
_WAITING: Final = b"waiting"
_HOLDER: Final = b"client@"
_VERSION_4: Final = b"version-4@"
#: Message to all nodes when a node claims to be the lock node, or declines. From the range reserved for NFS.
_SRVID: Final = 0xEE00_0000_0000_0001
_CLAIMED: Final = b"claimed"
#: Longer than any grace period: a client that has not reclaimed its locks by then has none.
RECORD_EXPIRY_S: Final = 600
#: The limit of recorded clients. Each costs a record on every node's disk, and a notification after a
#: failover.
HOLDERS_MAX: Final = 10_000
_HEALTHY: Final = NodeFlag(0)


@dataclass(frozen=True, slots=True)
class LockNode:
    """The node that runs the lock manager for all nodes. epoch: grows with each grace period."""

    pnn: int
    epoch: int


@dataclass(frozen=True, slots=True)
class LockingClient:
    """A client that holds locks.

    server: the public address where it holds them; empty if at the lock node.
    epoch: the lock node's epoch in which it was recorded, or without a lock node the time in seconds.
    """

    client: str
    server: str
    epoch: int

    @property
    def key(self) -> bytes:
        return _HOLDER + (f"{self.client}@{self.server}" if self.server else self.client).encode()


@dataclass(frozen=True, slots=True)
class NfsNode:
    """A node, with its own address. is_active: neither disconnected, banned nor stopped."""

    pnn: int
    address: str
    is_active: bool
    is_healthy: bool


class SharedState:
    """A connection to the daemon and the database.

    Raises ClientError if the daemon does not answer in time.
    """

    def __init__(self, event: ScriptEvent, *, timeout_s: float = 10.0) -> None:
        self._timeout_s = timeout_s
        self._connection = Connection(configured.paths(event).socket, timeout_s=timeout_s)
        try:
            self.pnn: int = self._connection.pnn
            self._database: Database = attach(self._connection, DATABASE, DbFlag.PERSISTENT)
        except BaseException:
            self._connection.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self._connection.close()

    # -- the cluster -------------------------------------------------------------------------

    def members(self) -> list[NfsNode]:
        """Every node that is not deleted."""
        return [
            NfsNode(
                each.pnn,
                str(each.address.host),
                not each.flags & NodeFlag.INACTIVE,
                each.flags == _HEALTHY,
            )
            for each in Cluster(self._connection).nodes()
            if not each.flags & NodeFlag.DELETED
        ]

    # -- the lock node -----------------------------------------------------------------------

    def lock_node(self) -> LockNode | None:
        """The lock node in this node's copy of the database; None if there has never been one."""
        return _parse_lock_node(self._fetch(_LOCK_NODE))

    def epoch(self) -> int:
        """The lock node's epoch; 0 if there has never been one."""
        lock_node = self.lock_node()
        return 0 if lock_node is None else lock_node.epoch

    def claim(self, before: LockNode | None) -> LockNode:
        """Become the lock node with a new epoch, unless another node already has. Returns the lock node."""
        with Transaction(self._connection, self._database, limit_s=self._timeout_s) as transaction:
            found = _parse_lock_node(transaction.fetch(_LOCK_NODE))
            if found != before and found is not None:
                return found
            # Clients must never see an epoch twice, even if the database is lost. So epochs follow the clock.
            epoch = max(int(time.time()), 0 if found is None else found.epoch + 1)
            transaction.store(_LOCK_NODE, b"%d %d" % (self.pnn, epoch))
            transaction.store(_WAITING, b"%d" % epoch)
        self._connection.message(BROADCAST_CONNECTED, _SRVID, _CLAIMED)
        return LockNode(self.pnn, epoch)

    def is_waiting(self, epoch: int) -> bool:
        """Whether the file system may still have locks from before this epoch."""
        return self._fetch(_WAITING) == b"%d" % epoch

    def end_waiting(self, epoch: int) -> None:
        """Record that clients can reclaim their locks in this epoch."""
        with Transaction(self._connection, self._database, limit_s=self._timeout_s) as transaction:
            if transaction.fetch(_WAITING) == b"%d" % epoch:
                transaction.store(_WAITING, b"")

    def decline(self) -> None:
        """Tell the other nodes that this node cannot be the lock node now."""
        self._connection.message(BROADCAST_CONNECTED, _SRVID, b"%d" % self.pnn)

    def listen(self) -> None:
        """Receive the claims and refusals of other nodes from now on."""
        self._connection.listen(_SRVID)

    def wait(self, timeout_s: float) -> int | None:
        """Wait until a node claims or declines, or until the timeout.

        Returns the pnn of a node that declined.
        """
        message = self._connection.message_to(_SRVID, timeout_s=timeout_s)
        return int(message.data) if message is not None and message.data.isdigit() else None

    # -- clients -----------------------------------------------------------------------------

    def holders(self) -> list[LockingClient]:
        """Every recorded client, also those of earlier epochs."""
        found = []
        with read_locked(self._connection, self._database) as tdb:
            for record in read_all(self._database, tdb):
                if record.key.startswith(_HOLDER) and record.value.isdigit():
                    name = record.key.removeprefix(_HOLDER).decode(errors="replace")
                    client, _, server = name.partition("@")
                    found.append(LockingClient(client, server, int(record.value)))
        return found

    def recorded_epoch(self, holder: LockingClient) -> int | None:
        """The epoch in which this client was recorded for this server; None if it was not."""
        value = self._fetch(holder.key)
        return int(value) if value.isdigit() else None

    def record_holders(self, holders: list[LockingClient]) -> None:
        """Record that these clients hold locks. Raises ClientError if too many clients are recorded."""
        if any(self.recorded_epoch(holder) is None for holder in holders):
            recorded = len(self.holders())
            if recorded + len(holders) > HOLDERS_MAX:
                raise ClientError(
                    f"cannot record more NFS clients: {recorded} hold locks already, at most {HOLDERS_MAX} "
                    "can; clients without a record are not notified when their locks are lost"
                )
        with Transaction(self._connection, self._database, limit_s=self._timeout_s) as transaction:
            for holder in holders:
                transaction.store(holder.key, b"%d" % holder.epoch)

    def delete_holders(self, holders: list[LockingClient]) -> None:
        """Delete these records, except those that were renewed in a later epoch."""
        with Transaction(self._connection, self._database, limit_s=self._timeout_s) as transaction:
            for holder in holders:
                value = transaction.fetch(holder.key)
                if value.isdigit() and int(value) <= holder.epoch:
                    transaction.store(holder.key, b"")

    def v4_clients(self) -> dict[int, set[str]]:
        """The NFSv4 clients of each node, by NFS-Ganesha's names."""
        found: dict[int, set[str]] = {}
        with read_locked(self._connection, self._database) as tdb:
            for key, data in tdb.traverse():
                pnn = key.removeprefix(_VERSION_4)
                if key.startswith(_VERSION_4) and pnn.isdigit():
                    found[int(pnn)] = _parse_names(data[RecordHeader.SIZE :])
        return found

    def record_v4_clients(self, pnn: int, clients: Iterable[str]) -> None:
        """Record that exactly these are the NFSv4 clients of a node."""
        with Transaction(self._connection, self._database, limit_s=self._timeout_s) as transaction:
            value = json.dumps(sorted(clients)).encode()
            transaction.store(_VERSION_4 + b"%d" % pnn, value)

    # -- lifecycle --------------------------------------------------------------------------

    def fileno(self) -> int:
        """A descriptor that becomes readable when the daemon exits. Nothing else arrives unasked."""
        return self._connection.fileno()

    # -- private -----------------------------------------------------------------------------

    def _fetch(self, key: bytes) -> bytes:
        with read_locked(self._connection, self._database) as tdb:
            data = tdb.fetch(key)
        return b"" if data is None else data[RecordHeader.SIZE :]


def _parse_lock_node(value: bytes) -> LockNode | None:
    if not value:
        return None
    try:
        pnn, epoch = value.split()
        return LockNode(int(pnn), int(epoch))
    except ValueError:
        raise ClientError(f"cannot read which node is the lock node: '{value!r}' in '{DATABASE}'") from None


def _parse_names(value: bytes) -> set[str]:
    try:
        found = json.loads(value or b"[]")
    except ValueError:
        return set()
    return {name for name in found if isinstance(name, str)} if isinstance(found, list) else set()
