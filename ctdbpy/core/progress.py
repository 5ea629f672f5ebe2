# SPDX-License-Identifier: GPL-3.0-or-later
"""Timeouts for work that count only the time without progress, so that a busy host fails nothing.

Progress is an answer of a worker about a frozen database, the end of an event, or the daemon's report that
such a process runs or waits for a CPU. Nodes tell their leader. The leader does not ask whose progress it
is, because each step may wait for another: a pull for the leader's merge, a freeze for a client that needs a
record of another database.
"""

from __future__ import annotations

from typing import Final, TypeVar

from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.srvids import SRVID_PROGRESS
from ctdbpy.wire.timeouts import BUSY_FACTOR

T = TypeVar("T")
#: A node tells its leader of progress at most this often, and not of work that ends sooner.
NOTICE_INTERVAL_S: Final = 1.0
#: The timeout for one step of a recovery on a member that is drained or shuts down.
LEAVING_STEP_TIMEOUT_S: Final = 10.0


def listen(state: State) -> None:
    """Receive the notices of other nodes."""

    def on_notice(_pnn: int, _data: bytes) -> None:
        state.progress.last_s = state.now_s

    state.listen(SRVID_PROGRESS, on_notice)


def note_start(state: State) -> None:
    """Work begins on this node."""
    if state.now_s - state.progress.own_s >= NOTICE_INTERVAL_S:
        state.progress.notice_due_s = state.now_s + NOTICE_INTERVAL_S


def note_progress(state: State, *, by_worker: bool) -> None:
    """A worker or an event script of this node has made progress."""
    progress = state.progress
    progress.last_s = progress.own_s = state.now_s
    if by_worker:
        progress.workers_s = state.now_s
    if state.now_s >= progress.notice_due_s and state.leader in state.linked:
        progress.notice_due_s = state.now_s + NOTICE_INTERVAL_S
        state.send_message(state.leader, SRVID_PROGRESS, b"")


def note_holder_progress(state: State) -> None:
    """A program that holds up a freeze has made progress. That delays only the exit of a suspended daemon.

    A recovery does not wait longer: the program may loop for ever, and all nodes' clients would wait with it.
    """
    state.progress.workers_s = state.now_s


def deadline_s(began_s: float, progress_s: float, timeout_s: float) -> float:
    """When work that began at `began_s` times out, unless it makes further progress."""
    return min(max(began_s, progress_s) + timeout_s, began_s + BUSY_FACTOR * timeout_s)


def with_work_timeout(
    state: State, runner: Runner, promise: Promise[T], timeout_s: float, default: T
) -> Promise[T]:
    """Give the promise the value `default` when no node has made progress for `timeout_s`."""
    began_s = state.now_s

    def check() -> None:
        if promise.done:
            return
        left_s = deadline_s(began_s, state.progress.last_s, timeout_s) - state.now_s
        # Rounding may leave a remainder that is too small to move the clock.
        if left_s < 1e-6:
            promise.resolve(default)
            return
        timer = runner.sleep(left_s)
        timer.when_done(check)
        promise.when_done(lambda: timer.resolve(None))

    check()
    return promise
