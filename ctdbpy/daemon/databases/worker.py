# SPDX-License-Identifier: GPL-3.0-or-later
"""One bulk worker process: sends it requests and reads its answers, no faster than they can be used."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from ctdbpy.core.effects import StartJob
from ctdbpy.daemon.databases.forks import ForkServerClient
from ctdbpy.errors import ProtocolError
from ctdbpy.store.workers import jobs
from ctdbpy.store.workers.fork_ipc import ForkCommand
from ctdbpy.store.workers.jobs import JobReply, JobRequest

READ_BYTES: Final = 1 << 18


class WorkerProcess:
    """A worker process. `on_answer` and `on_lost` are called from the loop, never during a method call."""

    def __init__(
        self,
        forks: ForkServerClient,
        on_answer: Callable[[WorkerProcess, JobReply], None],
        on_lost: Callable[[WorkerProcess, str], None],
        *,
        is_urgent: bool = False,
    ) -> None:
        """Start it. is_urgent: with the daemon's priority. Raises HostError."""
        self._process = forks.start(ForkCommand.WORKER)
        self._process.is_urgent = is_urgent
        jobs.enlarge_send_buffer(self._process.socket)
        self._on_answer = on_answer
        self._on_lost = on_lost
        self._received = bytearray()
        #: True while its answers are not read. The worker soon blocks then, because it cannot write more.
        self.is_paused = False
        #: The jobs that it has not finished, oldest first.
        self.jobs: dict[int, StartJob] = {}
        #: By database whose freeze has reported that it waits for locks: the pids of their holders.
        self.blocked: dict[int, list[int]] = {}
        self._process.listen(self._on_data, self._on_exit, read_bytes=READ_BYTES)

    @property
    def pid(self) -> int:
        return self._process.pid

    def send(self, request: JobRequest) -> None:
        """Send a request as soon as the worker can take it."""
        send = self._process.send_soon if len(self.jobs) > 1 else self._process.send
        send(*request.pieces())

    def pause(self) -> None:
        """Read no answers until `resume` is called."""
        self.is_paused = True
        self._process.pause()

    def resume(self) -> None:
        if self.is_paused:
            self.is_paused = False
            asyncio.get_running_loop().call_soon(self._process_replies)

    def close(self) -> None:
        """Kill the worker at once. The kernel and libtdb undo what it had not committed."""
        self._process.close(kill=True)

    def _on_data(self, data: bytes) -> None:
        self._received += data
        self._process_replies()

    def _process_replies(self) -> None:
        try:
            while not (self.is_paused or self._process.is_closed):
                answer = jobs.pop_reply(self._received)
                if answer is None:
                    # Read more only now. A worker that is paused after each answer would fill the buffer.
                    self._process.resume()
                    return
                self._on_answer(self, answer)
        except ProtocolError as error:
            self._on_exit(str(error))

    def _on_exit(self, reason: str) -> None:
        if not self._process.is_closed:
            self.close()
            self._on_lost(self, reason)
