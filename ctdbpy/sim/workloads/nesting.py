# SPDX-License-Identifier: GPL-3.0-or-later
"""Simulated clients that hold the chain lock of one record while they use another database.

smbd does that in every open: it holds the file's record of locking.tdb while it changes records of other
databases, or commits a transaction. A freeze of the first database waits until it is done.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.clients import FROZEN_RETRY_S, CounterClient, OnChange, Reply, SimClient
from ctdbpy.sim.workloads.transactions import OnTransaction, TransactionLock, Transactor
from ctdbpy.wire.controls import Control

#: The database in which these clients hold a record.
OUTER_DATABASE: Final = "outer.tdb"
#: Each node has one client of each kind at a time.
CLIENT_PID: Final = 101
TRANSACTOR_PID: Final = 102
#: How long a client works between taking the lock and using the other database.
WORK_S: Final = (0.001, 0.03)
#: How long Samba waits before it repeats a commit.
COMMIT_RETRY_S: Final = 0.02


class ChainLock(SimClient):
    """A client's handle of `OUTER_DATABASE`, with which it locks a record of its own."""

    def __init__(self, node: SimNode, pid: int, on_kill: Callable[[], None]) -> None:
        self.is_held = False
        self._pid = pid
        self._on_kill = on_kill
        self._is_attached = False
        super().__init__(node, OUTER_DATABASE, Control.DB_ATTACH, pid)

    def on_reply(self, packet: Reply) -> None:
        """The database is attached."""
        self._is_attached = packet.status == 0
        if not self._is_attached:
            self._kill()

    def acquire(self, then: Callable[[], None]) -> None:
        """Lock the record as soon as the database is not frozen, work for a moment, and call `then`."""
        if not self.is_alive:
            return
        if not self._is_attached or self.is_locked_out:
            self.pause(FROZEN_RETRY_S, lambda: self.acquire(then))
            return
        self.is_held = True
        self.node.workers.lock_chain(self.db_id, self._pid, self._kill)
        self.later(self.world.random.uniform(*WORK_S), then)

    def release(self) -> None:
        """Release the lock, if it is held."""
        if self.is_held:
            self.is_held = False
            self.node.workers.unlock_chain(self._pid)

    def terminate(self) -> None:
        """The process has ended, so the kernel releases its lock."""
        if self.is_alive:
            self.release()
            self.node.records.close_client(self._client_id, "it has ended")
            self.node.later(0.0, self.node.pump)
        super().terminate()

    def _kill(self) -> None:
        self.world.log(f"n{self.node.pnn} process {self._pid} ends")
        self.terminate()
        self._on_kill()


class NestingClient(CounterClient):
    """Holds a record of `OUTER_DATABASE` during each of its changes."""

    def __init__(self, node: SimNode, name: str, keys: list[bytes], on_change: OnChange) -> None:
        self.lock = ChainLock(node, CLIENT_PID, self.terminate)
        super().__init__(node, name, keys, on_change)

    def terminate(self) -> None:
        self.lock.terminate()
        super().terminate()

    def _attempt(self) -> None:
        if self.lock.is_held:
            super()._attempt()
        elif self.is_alive:
            self.lock.acquire(self._attempt)

    def _schedule_next(self) -> None:
        self.lock.release()
        super()._schedule_next()


class NestingTransactor(Transactor):
    """Holds a record of `OUTER_DATABASE` until its transaction is committed."""

    def __init__(
        self, node: SimNode, name: str, transaction_lock: TransactionLock, on_commit: OnTransaction
    ) -> None:
        self.lock = ChainLock(node, TRANSACTOR_PID, self.terminate)
        super().__init__(node, name, transaction_lock, on_commit)

    def on_reply(self, packet: Reply) -> None:
        """Repeat a commit that has failed, without releasing the record."""
        if self.lock.is_held and packet.status != 0:
            self._transaction_lock.release(self)
            self.later(COMMIT_RETRY_S, self._attempt)
        else:
            self.lock.release()
            super().on_reply(packet)

    def terminate(self) -> None:
        self.lock.terminate()
        super().terminate()

    def _attempt(self) -> None:
        if self.is_stopped:
            self.lock.release()
        if self.lock.is_held or self.is_stopped:
            super()._attempt()
        elif self.is_alive:
            self.lock.acquire(self._attempt)
