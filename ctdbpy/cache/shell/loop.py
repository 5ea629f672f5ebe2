# SPDX-License-Identifier: GPL-3.0-or-later
"""The event loop of a mount. It runs the core's procedures in one thread."""

from __future__ import annotations

import os
import select
import time
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar

from ctdbpy.core.procedures import Promise, Runner

T = TypeVar("T")


class Loop(Runner):
    def __init__(self) -> None:
        super().__init__()
        self._poll, self._pool = select.poll(), ThreadPoolExecutor(16)
        self._handlers: dict[int, Callable[[int], object]] = {}
        self._calls: deque[Callable[[], object]] = deque()
        self._wakeup = os.eventfd(0)
        self.watch(self._wakeup, select.POLLIN, lambda _events: os.eventfd_read(self._wakeup))
        self.now_s = time.clock_gettime(time.CLOCK_BOOTTIME)  # answers also age while the host sleeps

    def watch(self, fd: int, events: int, handler: Callable[[int], object]) -> None:
        self._handlers[fd] = handler
        self._poll.register(fd, events)

    def unwatch(self, fd: int) -> None:
        if self._handlers.pop(fd, None):
            self._poll.unregister(fd)

    def run_until(self, work: Coroutine[Any, Any, T]) -> T:
        main = self.spawn("main", work)
        self.run()
        while not main.done:
            ready = self._poll.poll(1000 * max(0, (self.deadline_s or self.now_s + 1) - self.now_s))
            self.wake(time.clock_gettime(time.CLOCK_BOOTTIME))
            for fd, events in ready:
                self._handlers[fd](events)
            while self._calls:
                self._calls.popleft()()
            self.run()
        return main.result()

    def call_soon(self, call: Callable[[], object]) -> None:
        """For other threads and signal handlers."""
        self._calls.append(call)
        os.eventfd_write(self._wakeup, 1)

    def call(self, function: Callable[[], T]) -> T:
        """For other threads: run a function in the loop, and wait for its result."""

        def run() -> None:
            try:
                result.set_result(function())
            except OSError as error:
                result.set_exception(error)

        result: Future[T] = Future()
        self.call_soon(run)
        return result.result()

    async def in_thread(self, function: Callable[[], T], pool: ThreadPoolExecutor | None = None) -> T:
        future, done = (pool or self._pool).submit(function), Promise[None]()
        future.add_done_callback(lambda _future: self.call_soon(lambda: done.resolve(None)))
        await done
        return future.result()
