# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs procedures: `async def` functions that read top to bottom, without an event loop.

A procedure awaits promises (another node's answer, a worker's result, a point in time) and other procedures.
Procedures advance only inside `Runner.run`, in the order in which their promises were done. So the same
inputs always give the same run.
"""

from __future__ import annotations

import heapq
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator
from itertools import islice
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Cancelled(BaseException):
    """Raised inside a cancelled procedure, so that its `finally` blocks run."""


class Promise(Generic[T]):
    """A future: a value that is set once, later. A procedure that awaits it then resumes."""

    __slots__ = ("_error", "_value", "_waiters", "done")

    def __init__(self) -> None:
        self.done = False
        self._value: T | None = None
        self._error: BaseException | None = None
        self._waiters: list[Callable[[], None]] = []

    def resolve(self, value: T) -> None:
        """Set the value. A promise that is done already keeps its old one."""
        if not self.done:
            self._value = value
            self._finish()

    def fail(self, error: BaseException) -> None:
        """Set an exception instead of a value."""
        if not self.done:
            self._error = error
            self._finish()

    def when_done(self, callback: Callable[[], None]) -> None:
        """Call `callback` when the promise is done, or now if it is done already."""
        if self.done:
            callback()
        else:
            self._waiters.append(callback)

    @property
    def awaited(self) -> bool:
        """True if something waits for the promise."""
        return bool(self._waiters)

    def result(self) -> T:
        """The value; raises the exception if there is one. Only for a promise that is done."""
        assert self.done
        if self._error is not None:
            raise self._error
        return self._value  # type: ignore[return-value]

    def __await__(self) -> Generator[Promise[Any], None, T]:
        if not self.done:
            yield self
        return self.result()

    def _finish(self) -> None:
        self.done = True
        waiters, self._waiters = self._waiters, []
        for callback in waiters:
            callback()


class Semaphore:
    """Lets `count` procedures into an `async with` block at a time, in the order of their arrival."""

    def __init__(self, count: int = 1) -> None:
        self._free = count
        self._waiters: list[Promise[None]] = []

    @property
    def is_taken(self) -> bool:
        """True if a procedure would have to wait."""
        return not self._free

    @property
    def waiting(self) -> int:
        """How many procedures wait."""
        return len(self._waiters)

    async def __aenter__(self) -> None:
        if self._free:
            self._free -= 1
            return
        self._waiters.append(turn := Promise[None]())
        try:
            await turn
        except Cancelled:
            if turn.done:
                await self.__aexit__()
            else:
                self._waiters.remove(turn)
            raise

    async def __aexit__(self, *_exception: object) -> None:
        if self._waiters:
            self._waiters.pop(0).resolve(None)
        else:
            self._free += 1


class PendingRequests(Generic[T]):
    """Requests to the daemon that await an answer. An answer carries the id of its request."""

    def __init__(self) -> None:
        self._promises: dict[int, Promise[T]] = {}
        self._last_id = 0

    def new(self) -> tuple[int, Promise[T]]:
        """The id for a new request, and the promise of its answer."""
        self._last_id += 1
        promise = self._promises[self._last_id] = Promise()
        return self._last_id, promise

    def resolve(self, request_id: int, answer: T) -> None:
        """Resolve the request's promise. A second answer is ignored."""
        promise = self._promises.pop(request_id, None)
        if promise is not None:
            promise.resolve(answer)


class Procedure(Promise[T]):
    """A running procedure. Awaiting it gives the function's return value."""

    __slots__ = ("_coro", "_runner", "_throw", "_waits_for", "name")

    def __init__(self, runner: Runner, name: str, coro: Coroutine[Any, Any, T]) -> None:
        super().__init__()
        self.name = name
        self._runner = runner
        self._coro = coro
        self._throw: BaseException | None = None
        self._waits_for: Promise[Any] | None = None

    def cancel(self) -> None:
        """Raise `Cancelled` where the procedure waits, when the runner runs next."""
        if not self.done and self._throw is None:
            self._throw = Cancelled()
            self._waits_for = None
            self._runner.make_ready(self)

    def woken_by(self, promise: Promise[Any]) -> None:
        """This promise is done. Ignored if the procedure does not wait for it any more, as after `cancel`."""
        if self._waits_for is promise:
            self._waits_for = None
            self._runner.make_ready(self)

    def advance(self) -> None:
        """Run until the next promise that is not done.

        Raises the procedure's exception if nothing awaits it.
        """
        throw, self._throw = self._throw, None
        try:
            promise: Promise[Any] = self._coro.send(None) if throw is None else self._coro.throw(throw)
        except StopIteration as end:
            self.resolve(end.value)
        except Cancelled as cancelled:
            self.fail(cancelled)
        except Exception as error:
            if not self.awaited:
                raise
            self.fail(error)
        else:
            self._waits_for = promise
            promise.when_done(lambda: self.woken_by(promise))


class Runner:
    """All procedures of one node."""

    def __init__(self) -> None:
        self.now_s = 0.0
        # A queue without duplicates: a recovery has thousands of procedures.
        self._ready: OrderedDict[Procedure[Any], None] = OrderedDict()
        self._sleepers: list[tuple[float, int, Promise[None]]] = []
        self._sleep_count = 0
        self._prune_at = 0

    @property
    def has_ready(self) -> bool:
        """True if a procedure can advance."""
        return bool(self._ready)

    @property
    def deadline_s(self) -> float | None:
        """When the first sleep ends."""
        while self._sleepers and self._sleepers[0][2].done:
            heapq.heappop(self._sleepers)
        return self._sleepers[0][0] if self._sleepers else None

    def spawn(self, name: str, coro: Coroutine[Any, Any, T]) -> Procedure[T]:
        """Start a procedure. It begins when the runner runs next."""
        procedure = Procedure(self, name, coro)
        self.make_ready(procedure)
        return procedure

    def make_ready(self, procedure: Procedure[Any]) -> None:
        """Let the procedure advance when the runner runs next."""
        self._ready[procedure] = None

    def sleep(self, seconds: float) -> Promise[None]:
        """A promise that is done after this many seconds."""
        promise: Promise[None] = Promise()
        if len(self._sleepers) > self._prune_at:
            # The timeouts of answered requests would stay until they are due. A sorted list is a heap.
            self._sleepers = sorted(each for each in self._sleepers if not each[2].done)
            self._prune_at = 2 * len(self._sleepers)
        self._sleep_count += 1
        heapq.heappush(self._sleepers, (self.now_s + seconds, self._sleep_count, promise))
        return promise

    def with_timeout(self, promise: Promise[T], seconds: float, default: T) -> Promise[T]:
        """Give the promise the value `default` if it is not done in time. A later value is dropped."""
        timer = self.sleep(seconds)
        timer.when_done(lambda: promise.resolve(default))
        promise.when_done(lambda: timer.resolve(None))
        return promise

    def wake(self, now_s: float) -> None:
        """End the sleeps that are over."""
        self.now_s = now_s
        while self._sleepers and (self._sleepers[0][0] <= now_s or self._sleepers[0][2].done):
            heapq.heappop(self._sleepers)[2].resolve(None)

    def run(self) -> None:
        """Advance all procedures until each of them waits for something."""
        while self._ready:
            self._ready.popitem(last=False)[0].advance()

    async def gather(self, name: str, coros: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
        """Run procedures concurrently and return their results in order.

        If one fails, or the caller is cancelled, the others are cancelled.
        """
        procedures = [self.spawn(name, coro) for coro in coros]
        for procedure in procedures:
            procedure.when_done(_noop)
        try:
            return [await procedure for procedure in procedures]
        finally:
            for procedure in procedures:
                procedure.cancel()


def batches(items: Iterable[T], size: int) -> Iterator[list[T]]:
    """Split the items into lists of at most `size`."""
    rest = iter(items)
    while batch := list(islice(rest, size)):
        yield batch


def _noop() -> None:
    """A waiter for `gather`: with one, a failed procedure does not raise its exception in the runner."""
