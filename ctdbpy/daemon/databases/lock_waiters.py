# SPDX-License-Identifier: GPL-3.0-or-later
"""Waiter processes: they wait for contended chain locks, so that the daemon's loop never has to.

The engine asks for a lock that it could not get within some milliseconds. A free waiter, or a new one up to a
limit, blocks on that lock. When the waiter has the lock, the engine uses it for one call, and then the waiter
releases it. Meanwhile the engine keeps trying by itself. So if a waiter dies or cannot be started, answers
come later but none is lost.
"""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from ctdbpy.daemon.databases.forks import ForkedProcess, ForkServerClient
from ctdbpy.daemon.databases.long_waits import LockWait
from ctdbpy.engine.engine import Engine
from ctdbpy.errors import HostError, StoreError
from ctdbpy.store.workers.fork_ipc import ForkCommand
from ctdbpy.store.workers.waiter_ipc import Op, WaitAnswer, WaitRequest, pop_answer

WAITERS_MAX: Final = 32
WAITERS_MIN: Final = 1
#: A waiter that is idle for this long is stopped. WAITERS_MIN waiters always remain.
IDLE_TIMEOUT_S: Final = 30.0
#: Delay after a failed start, so that waiters that crash immediately are not restarted in a tight loop.
START_RETRY_S: Final = 1.0
#: A longer key might not fit into the socket buffer. Such locks get no waiter; the engine polls them.
KEY_BYTES_MAX: Final = 1 << 16
#: The id of requests whose reply is ignored. Lock requests count up from 1; releases have 0.
FORGET_ID: Final = 0xFFFFFFFF


@dataclass(slots=True, eq=False)
class _Waiter:
    process: ForkedProcess
    received: bytearray = field(default_factory=bytearray)
    lock: tuple[int, bytes] | None = None
    is_releasing: bool = False
    request_id: int = 0
    has_answered: bool = False
    idle_since_s: float = 0.0

    @property
    def is_free(self) -> bool:
        return self.lock is None and not self.is_releasing


class LockWaiters:
    """A pool of waiter processes for one engine."""

    def __init__(self, engine: Engine, forks: ForkServerClient, log: Callable[[str], None]) -> None:
        self._engine = engine
        self._forks = forks
        self._log = log
        self._waiters: list[_Waiter] = []
        self._queue: deque[tuple[int, bytes]] = deque()
        self._next_id = 1
        self._start_after_s = 0.0
        self._retry_timer: asyncio.TimerHandle | None = None
        self._trim_timer: asyncio.TimerHandle | None = None
        self._is_stopped = False

    def start(self) -> None:
        """Start the first waiters before they are needed."""
        for _ in range(WAITERS_MIN):
            self._start_waiter()

    def stop(self) -> None:
        """Kill all waiters; the kernel releases their locks."""
        self._is_stopped = True
        self._queue.clear()
        for timer in (self._retry_timer, self._trim_timer):
            if timer is not None:
                timer.cancel()
        for waiter in list(self._waiters):
            self._kill(waiter)

    def request_lock(self, db_id: int, key: bytes) -> None:
        """Have a waiter wait for this chain lock, because the engine could not get it at once."""
        if not self._is_stopped and len(key) <= KEY_BYTES_MAX:
            self._queue.append((db_id, key))
            self._dispatch()

    def cancel_request(self, db_id: int, key: bytes) -> None:
        """The engine has got this lock by itself. A waiter that still gets it releases it at once."""
        if (db_id, key) in self._queue:
            self._queue.remove((db_id, key))

    def forget(self, db_id: int) -> None:
        """Make all waiters close the database's file, before the database is detached."""
        tdb = self._engine.tdb(db_id)
        self._queue = deque(lock for lock in self._queue if lock[0] != db_id)
        for waiter in list(self._waiters):
            if waiter.lock is not None and waiter.lock[0] == db_id:
                # This waiter may block on a lock of the file forever.
                self._kill(waiter)
            else:
                waiter.process.send(WaitRequest(FORGET_ID, Op.FORGET, tdb.flags, tdb.path).pack())
        self._dispatch()

    def waits(self) -> Iterator[LockWait]:
        """Yield the current waits for record locks."""
        for waiter in self._waiters:
            if waiter.lock is not None:
                tdb = self._engine.tdb(waiter.lock[0])
                yield LockWait.of(tdb, waiter.request_id, waiter.process.pid, is_record=True)

    # -- which waiter waits for which lock -------------------------------------------

    def _dispatch(self) -> None:
        while self._queue:
            waiter = next((each for each in self._waiters if each.is_free), None) or self._start_waiter()
            if waiter is None:
                # The engine keeps trying by itself, and the next free waiter takes this request.
                if not self._waiters and self._retry_timer is None:
                    loop = asyncio.get_running_loop()
                    self._retry_timer = loop.call_later(START_RETRY_S, self._retry_dispatch)
                return
            self._assign(waiter, *self._queue.popleft())

    def _retry_dispatch(self) -> None:
        self._retry_timer = None
        self._dispatch()

    def _assign(self, waiter: _Waiter, db_id: int, key: bytes) -> None:
        try:
            tdb = self._engine.tdb(db_id)
        except StoreError:
            # The database was detached meanwhile, and the engine has answered the clients that waited.
            return
        waiter.lock = (db_id, key)
        waiter.request_id = self._next_id
        self._next_id = self._next_id % (FORGET_ID - 1) + 1
        waiter.process.send(WaitRequest(waiter.request_id, Op.CHAIN, tdb.flags, tdb.path, key).pack())

    def _handle_reply(self, waiter: _Waiter, answer: WaitAnswer) -> None:
        waiter.has_answered = True
        if answer.id == FORGET_ID:
            return
        if waiter.is_releasing:
            waiter.is_releasing = False
        elif waiter.lock is not None and answer.id == waiter.request_id:
            db_id, key = waiter.lock
            waiter.lock = None
            if answer.status == 0:
                waiter.is_releasing = True
                self._engine.lock_granted(db_id, key)
                waiter.process.send(WaitRequest(0, Op.RELEASE).pack())
                return
            reason = os.strerror(answer.errno)
            self._log(f"cannot wait for a lock of database 0x{db_id:08x}: {reason}; trying again")
            self._engine.lock_failed(db_id, key)
        waiter.idle_since_s = asyncio.get_running_loop().time()
        self._dispatch()
        self._schedule_trim()

    # -- one waiter -----------------------------------------------------------------

    def _start_waiter(self) -> _Waiter | None:
        loop = asyncio.get_running_loop()
        if self._is_stopped or len(self._waiters) >= WAITERS_MAX or loop.time() < self._start_after_s:
            return None
        try:
            process = self._forks.start(ForkCommand.WAITER)
        except HostError as error:
            self._start_after_s = loop.time() + START_RETRY_S
            self._log(f"{error}; until waiters can be started, contended records are served more slowly")
            return None
        waiter = _Waiter(process, idle_since_s=loop.time())
        self._waiters.append(waiter)
        process.listen(partial(self._on_data, waiter), partial(self._on_exit, waiter))
        return waiter

    def _on_data(self, waiter: _Waiter, data: bytes) -> None:
        waiter.received += data
        while (answer := pop_answer(waiter.received)) is not None:
            self._handle_reply(waiter, answer)

    def _on_exit(self, waiter: _Waiter, reason: str) -> None:
        if waiter not in self._waiters:
            return
        self._kill(waiter)
        if not waiter.has_answered:
            self._start_after_s = asyncio.get_running_loop().time() + START_RETRY_S
        self._log(
            f"waiter process {waiter.process.pid} is lost: {reason}; starting another when one is needed"
        )
        if waiter.lock is not None:
            self._engine.lock_failed(*waiter.lock)
        self._dispatch()

    def _kill(self, waiter: _Waiter) -> None:
        self._waiters.remove(waiter)
        waiter.process.close(kill=True)

    def _schedule_trim(self) -> None:
        if self._trim_timer is None and len(self._waiters) > WAITERS_MIN:
            self._trim_timer = asyncio.get_running_loop().call_later(IDLE_TIMEOUT_S, self._trim_idle)

    def _trim_idle(self) -> None:
        self._trim_timer = None
        cutoff_s = asyncio.get_running_loop().time() - IDLE_TIMEOUT_S
        idle = [each for each in self._waiters if each.is_free and each.idle_since_s <= cutoff_s]
        for waiter in idle[: len(self._waiters) - WAITERS_MIN]:
            self._kill(waiter)
        self._schedule_trim()
