# SPDX-License-Identifier: GPL-3.0-or-later
"""Simulated clients that commit transactions to a persistent database, one in the cluster at a time."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ctdbpy.core.records.commits import COMMIT_ENDED_BY_RECOVERY
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.clients import COUNTER, FROZEN_RETRY_S, Reply, SimClient
from ctdbpy.sim.workloads.lineage import LAST_KEY, Lineage
from ctdbpy.wire import packets
from ctdbpy.wire.codecs import U32, Str0
from ctdbpy.wire.constants import RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import SEQNUM_KEY, RecBuffer, RecData, RecordHeader, db_id_of
from ctdbpy.wire.sites import transaction_lock_key
from ctdbpy.wire.srvids import SRVID_TOOL_RANGE
from ctdbpy.wire.structures import PullDbExt, TransDb

PERSISTENT: Final = "transactions.tdb"
#: The key of the record with the number of the last transaction.
TXN_KEY: Final = b"transaction"
THINK_S: Final = (0.02, 0.3)
#: The database of the record that a client has to own before it begins a transaction.
LOCKS: Final = "locks.tdb"
#: How long a client waits if another one has the lock.
LOCK_RETRY_S: Final = 0.02
#: How long a client takes to find out that a holder of the lock at another site has ended.
REMOTE_EXIT_DETECTION_S: Final = 1.0

#: Called with a node and the number of a transaction.
OnTransaction = Callable[[SimNode, int], None]


class TransactionLock:
    """A lock that lets one client at a time commit. Samba's g_lock does that with a volatile record.

    The lock is free again when its holder ends, or when the cluster continues without the holder's node.
    """

    def __init__(self, is_excluded: Callable[[SimNode], bool]) -> None:
        self._is_excluded = is_excluded
        self.lineage = Lineage()
        self._holder: Transactor | None = None
        #: When a client at another site first asked for a holder that had ended.
        self._asked_s: float | None = None

    def try_acquire(self, client: Transactor) -> bool:
        """Try to take the lock. Returns True if the client holds it now."""
        holder = self._holder
        if self._is_excluded(client.node):
            return False
        if holder is not None and self._seems_alive(holder, client) and not self._is_excluded(holder.node):
            return holder is client
        self._holder, self._asked_s = client, None
        return True

    def _seems_alive(self, holder: Transactor, contender: Transactor) -> bool:
        if holder.is_alive or holder.node.is_remote is contender.node.is_remote:
            return holder.is_alive
        if self._asked_s is None:
            self._asked_s = contender.world.now_s
        return contender.world.now_s < self._asked_s + REMOTE_EXIT_DETECTION_S

    def is_held_by(self, client: Transactor) -> bool:
        return self._holder is client

    def release(self, client: Transactor) -> None:
        if self._holder is client:
            self._holder = None


class Transactor(SimClient):
    """Increases a number in the persistent database, in transactions as Samba's dbwrap makes them."""

    #: The pause between two transactions.
    think_s = THINK_S

    def __init__(
        self, node: SimNode, name: str, transaction_lock: TransactionLock, on_commit: OnTransaction
    ) -> None:
        self._transaction_lock = transaction_lock
        self._on_commit = on_commit
        self._value = self._number = self._seqnum = 0
        self._is_attached = False
        super().__init__(node, name, Control.DB_ATTACH_PERSISTENT)

    def on_reply(self, packet: Reply) -> None:
        """The database is attached, or the commit has succeeded or failed.

        Then continue with the next one.
        """
        assert isinstance(packet, packets.ReplyControl)
        if not self._is_attached:
            self._is_attached = packet.status == 0
            self.is_dead = not self._is_attached
        else:
            if self._is_committed(packet):
                self._acknowledge()
            self._transaction_lock.release(self)
        self._schedule_next()

    def _schedule_next(self) -> None:
        if not self.is_stopped and not self.is_dead:
            self.pause(self.world.random.uniform(*self.think_s), self._attempt)

    def _attempt(self) -> None:
        if not self.is_alive:
            return
        if self.is_stopped:
            self._transaction_lock.release(self)
            return
        if self.is_locked_out or not self._transaction_lock.try_acquire(self):
            self.pause(FROZEN_RETRY_S * 5, self._attempt)
            return
        self._commit()

    def _commit(self) -> None:
        """Read what is there, and commit one more."""
        header, last = self._read(TXN_KEY)
        seqnum_header, seqnum = self._read(SEQNUM_KEY)
        self._seqnum = seqnum + 1
        self._value, self._number = last + 1, self._transaction_lock.lineage.begin(self._content())
        records = (
            RecData.of(TXN_KEY, header, COUNTER.pack(last + 1)),
            RecData.of(SEQNUM_KEY, seqnum_header, COUNTER.pack(self._seqnum)),
            RecData.of(LAST_KEY, self._read(LAST_KEY)[0], COUNTER.pack(self._number)),
        )
        self.control(Control.TRANS3_COMMIT, RecBuffer(self.db_id, records).pack(), srvid=self.db_id)

    def _is_committed(self, reply: packets.ReplyControl) -> bool:
        """After a recovery, Samba goes by the sequence number in its node's copy."""
        if reply.status == COMMIT_ENDED_BY_RECOVERY:
            return self._read(SEQNUM_KEY)[1] == self._seqnum
        return reply.status == 0

    def _acknowledge(self) -> None:
        self._transaction_lock.lineage.acknowledged.append(self._number)
        self._on_commit(self.node, self._value)

    def _content(self) -> dict[bytes, bytes]:
        return dict(self.node.records.tdb(self.db_id).traverse())

    def _read(self, key: bytes) -> tuple[RecordHeader, int]:
        """The header to store a record with, and the number in it."""
        record = self.node.records.tdb(self.db_id).fetch(key)
        if record is None or len(record) < RecordHeader.SIZE:
            return RecordHeader(1, self.node.pnn), 0
        header = RecordHeader.unpack(record)
        value = record[RecordHeader.SIZE :]
        number = int(COUNTER.unpack(value)[0]) if len(value) == COUNTER.size else 0
        return RecordHeader(header.rsn + 1, self.node.pnn), number


class LockingTransactor(Transactor):
    """Takes a lock in a record before each transaction, as Samba does (g_lock). For clusters over two sites.

    There it matters that the record cannot arrive before the transactions of its last holder.
    `TransactionLock` only tells whether the client in the record still holds the lock.
    """

    #: So long that a distant client gets its turn, too.
    think_s = (0.2, 1.5)

    def __init__(
        self,
        node: SimNode,
        name: str,
        transaction_lock: TransactionLock,
        on_commit: OnTransaction,
        on_begin: OnTransaction,
    ) -> None:
        self._on_begin = on_begin
        self._locks_id = db_id_of(LOCKS)
        self._lock_key = transaction_lock_key(db_id_of(name))
        self._step: Callable[[], None] = self._lock
        self._has_locks = False
        super().__init__(node, name, transaction_lock, on_commit)

    def on_reply(self, packet: Reply) -> None:
        """The lock's record has arrived, its database is attached, or as `Transactor`."""
        if isinstance(packet, packets.ReplyCall):
            self._step()
        elif self._is_attached and not self._has_locks:
            self._has_locks = packet.status == 0
            self.is_dead = not self._has_locks
            self._schedule_next()
        elif not self._is_attached:
            self._is_attached = packet.status == 0
            self.is_dead = not self._is_attached
            self.control(Control.DB_ATTACH, Str0.pack(LOCKS))
        else:
            if self._is_committed(packet):
                self._acknowledge()
            self._step = self._unlock
            self._unlock()

    def _attempt(self) -> None:
        if self.is_alive and not self.is_stopped:
            self._step = self._lock
            self._lock()

    def _lock(self) -> None:
        if not self._owns_record():
            return
        if not self._transaction_lock.try_acquire(self):
            self.later(LOCK_RETRY_S, self._attempt)
            return
        self._write_lock(1)
        self._begin()

    def _begin(self) -> None:
        if not self.is_alive:
            return
        if self.is_locked_out:
            self.pause(FROZEN_RETRY_S, self._begin)
        elif not self._transaction_lock.is_held_by(self):
            self._schedule_next()
        else:
            self._on_begin(self.node, self._read(TXN_KEY)[1])
            self._commit()

    def _unlock(self) -> None:
        if self._owns_record():
            self._write_lock(0)
            self._transaction_lock.release(self)
            self._schedule_next()

    def _owns_record(self) -> bool:
        """Whether this node owns the lock's record. If not, ask for it; `_step` is called when it is here."""
        if not self.is_alive:
            return False
        if self.node.workers.is_locked(self._locks_id):
            self.pause(FROZEN_RETRY_S, self._step)
            return False
        record = self.node.records.tdb(self._locks_id).fetch(self._lock_key)
        is_there = record is not None and len(record) >= RecordHeader.SIZE
        if record and is_there and RecordHeader.unpack(record).dmaster == self.node.pnn:
            return True
        self.request_record(self._locks_id, self._lock_key)
        return False

    def _write_lock(self, value: int) -> None:
        tdb = self.node.records.tdb(self._locks_id)
        tdb.store(
            self._lock_key, (tdb.fetch(self._lock_key) or b"")[: RecordHeader.SIZE] + COUNTER.pack(value)
        )


class Restorer(Transactor):
    """Replaces all records once, on the active nodes, with the controls of `ctdb restoredb` and `wipedb`.

    Its backup has the lowest sequence number, but counts as the next transaction. So an undone restore looks
    like a lost transaction to the checkers. on_wipe: called before a wipe, which resets that count.
    """

    think_s = (0.0, 0.0)

    def __init__(
        self,
        node: SimNode,
        transaction_lock: TransactionLock,
        on_commit: OnTransaction,
        on_wipe: Callable[[], None],
        *,
        is_wipe: bool,
    ) -> None:
        self._is_wipe = is_wipe
        self._on_wipe = on_wipe
        #: What is still to be sent: node, and a control or None for a message, and its data.
        self._steps: list[tuple[int, Control | None, bytes]] | None = None
        super().__init__(node, PERSISTENT, transaction_lock, on_commit)

    def on_reply(self, packet: Reply) -> None:
        """Send the next control. After a failure, ask for a recovery, as the tools do."""
        if self._steps is None:
            super().on_reply(packet)
        elif packet.status != 0 and not self.is_stopped:
            self.is_stopped, self._steps = True, []
            self.control(Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))
        elif self._steps:
            self._send_next()
        else:
            if not self.is_stopped:
                self.world.log(
                    f"n{self.node.pnn} has {'wiped' if self._is_wipe else 'restored'} the database"
                )
                self._acknowledge()
            self._transaction_lock.release(self)
            self.terminate()

    def _commit(self) -> None:
        state, lineage = self.node.node.state, self._transaction_lock.lineage
        if state.is_recovering:
            self._transaction_lock.release(self)
            self.pause(LOCK_RETRY_S, self._attempt)
            return
        self._number = lineage.begin(self._content(), is_wipe=self._is_wipe)
        self._value = 0 if self._is_wipe else self._read(TXN_KEY)[1] + 1
        values = {TXN_KEY: self._value, SEQNUM_KEY: 1, LAST_KEY: self._number}
        records = tuple(RecData.of(key, RecordHeader(1), COUNTER.pack(each)) for key, each in values.items())
        db_id, transaction = U32.pack(self.db_id), TransDb(self.db_id, state.generation).pack()
        push: list[tuple[Control | None, bytes]] = [
            (Control.DB_PUSH_START, PullDbExt(self.db_id, 0, SRVID_TOOL_RANGE).pack()),
            (None, RecBuffer(self.db_id, records).pack()),
            (Control.DB_PUSH_CONFIRM, db_id),
        ]
        if self._is_wipe:
            self._on_wipe()
        steps = [
            (Control.DB_FREEZE, db_id),
            (Control.DB_TRANSACTION_START, transaction),
            (Control.WIPE_DATABASE, transaction),
            *([] if self._is_wipe else push),
            (Control.DB_TRANSACTION_COMMIT, transaction),
            (Control.DB_THAW, db_id),
        ]
        self._steps = [(pnn, opcode, data) for opcode, data in steps for pnn in state.active()]
        self._send_next()

    def _send_next(self) -> None:
        while self._steps:
            pnn, opcode, data = self._steps.pop(0)
            self.reqid += 1
            if opcode is not None:
                self.send(packets.ReqControl(0, pnn, 0, self.reqid, opcode, 0, 0, 0, data))
                return
            self.send(packets.ReqMessage(0, pnn, 0, self.reqid, SRVID_TOOL_RANGE, data))
