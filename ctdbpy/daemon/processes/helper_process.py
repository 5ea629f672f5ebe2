# SPDX-License-Identifier: GPL-3.0-or-later
"""A helper process with the socket to it, and when a helper that has ended is started again."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import Final

from ctdbpy.daemon.processes.spawn import start_helper
from ctdbpy.errors import HostError
from ctdbpy.host.process.children import Children

log = logging.getLogger("ctdbpy.daemon")

READ_BYTES: Final = 1 << 16
PIECES_MAX: Final = 64
#: Waits before successive restarts. After a run of at least the last wait, the first one applies again.
WAITS_S: Final = (0.0, 0.1, 0.5, 2.0, 5.0)


class HelperSocket:
    """The socket to a helper. The loop reads from it between `listen` and `close`."""

    def __init__(self, connection: socket.socket, kill: Callable[[], None]) -> None:
        self.socket = connection
        self._kill = kill
        self._loop = asyncio.get_running_loop()
        self._unsent: deque[memoryview] = deque()
        self._is_closed = False
        self._is_paused = False
        self._read_bytes = READ_BYTES
        self._on_data: Callable[[bytes], None] = lambda _data: None
        self._on_end: Callable[[str], None] = lambda _reason: None
        self._on_caught_up: Callable[[], None] = lambda: None

    @property
    def is_behind(self) -> bool:
        """True while the process has not taken all that was sent."""
        return bool(self._unsent)

    @property
    def is_closed(self) -> bool:
        """True after `close`."""
        return self._is_closed

    def listen(
        self,
        on_data: Callable[[bytes], None],
        on_end: Callable[[str], None],
        on_caught_up: Callable[[], None] = lambda: None,
        *,
        read_bytes: int = READ_BYTES,
    ) -> None:
        """Begin to read from the process.

        on_end: Called when the process has ended, with the reason. It has to call `close`. on_caught_up:
        Called when the process has taken everything, after it was behind.
        """
        self._on_data, self._on_end, self._on_caught_up = on_data, on_end, on_caught_up
        self._read_bytes = read_bytes
        self._loop.add_reader(self.socket.fileno(), self._readable)

    def send(self, *pieces: bytes | bytearray | memoryview) -> None:
        """Send this as soon as the process can take it. Does nothing after `close`."""
        if self._is_closed:
            return
        is_waiting = bool(self._unsent)
        self._unsent += [memoryview(piece) for piece in pieces if piece]
        if not is_waiting:
            self._write()

    def send_soon(self, *pieces: bytes) -> None:
        """As `send`, but together with all else of this turn of the loop: the process is woken only once."""
        if self._is_closed:
            return
        if not self._unsent:
            self._loop.call_soon(self._write)
        self._unsent += [memoryview(piece) for piece in pieces if piece]

    def send_with(self, data: bytes, fds: Sequence[int]) -> None:
        """Send some bytes together with descriptors, before anything else."""
        try:
            socket.send_fds(self.socket, [data], fds)
        except OSError as error:
            self._fail(error)

    def pause(self) -> None:
        """Read nothing until `resume` is called. The process soon blocks, because it cannot write more."""
        if not self._is_paused and not self._is_closed:
            self._is_paused = True
            self._loop.remove_reader(self.socket.fileno())

    def resume(self) -> None:
        """Read again."""
        if self._is_paused and not self._is_closed:
            self._is_paused = False
            self._loop.add_reader(self.socket.fileno(), self._readable)

    def close(self, *, kill: bool) -> None:
        """Close the socket. The process notices that, and ends by itself unless it is killed at once."""
        if self._is_closed:
            return
        self._is_closed = True
        self._unsent.clear()
        self._loop.remove_reader(self.socket.fileno())
        self._loop.remove_writer(self.socket.fileno())
        self.socket.close()
        if kill:
            self._kill()

    def _write(self) -> bool:
        """Send what the socket takes. Returns True if that was everything."""
        try:
            while self._unsent:
                sent = self.socket.sendmsg(islice(self._unsent, PIECES_MAX))
                while sent:
                    piece = self._unsent.popleft()
                    if sent < len(piece):
                        self._unsent.appendleft(piece[sent:])
                    sent -= min(sent, len(piece))
        except (BlockingIOError, InterruptedError):
            self._loop.add_writer(self.socket.fileno(), self._writable)
            return False
        except OSError as error:
            self._unsent.clear()
            self._fail(error)
            return False
        return True

    def _writable(self) -> None:
        self._loop.remove_writer(self.socket.fileno())
        if self._write():
            self._on_caught_up()

    def _readable(self) -> None:
        try:
            data = self.socket.recv(self._read_bytes)
        except (BlockingIOError, InterruptedError):
            return
        except ConnectionResetError:
            # The process ended before it had read everything that was sent to it.
            data = b""
        except OSError as error:
            self._on_end(os.strerror(error.errno or 0))
            return
        if data:
            self._on_data(data)
        else:
            self._on_end("its process is gone")

    def _fail(self, error: OSError) -> None:
        """Report the end from the loop: the caller of `send` does not expect a callback."""
        self._loop.call_soon(self._end, os.strerror(error.errno or 0))

    def _end(self, reason: str) -> None:
        # What the process has said before its end may explain it.
        while not self._is_closed:
            try:
                data = self.socket.recv(self._read_bytes)
            except OSError:
                data = b""
            if not data:
                self._on_end(reason)
                return
            self._on_data(data)


class HelperProcess(HelperSocket):
    """A helper that is the daemon's own child, with an interpreter of its own."""

    def __init__(
        self,
        children: Children,
        module: str,
        *,
        death_signal: signal.Signals = signal.SIGKILL,
        environ: Mapping[str, str] | None = None,
    ) -> None:
        """Start it. Raises HostError."""
        self.child, connection = start_helper(children, module, death_signal=death_signal, environ=environ)
        super().__init__(connection, self.child.kill)
        self.pid = self.child.pid


class Restarts:
    """Starts a helper again that has ended: the first time at once, then after longer and longer waits."""

    def __init__(self, start: Callable[[], None]) -> None:
        """Use `start`, which raises HostError if the helper cannot be started."""
        self._start = start
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._started_s = 0.0
        self._failures = 0

    def started(self) -> None:
        """The helper runs from now on."""
        self._started_s = self._loop.time()

    def ended(self) -> float:
        """Start the helper again later. Returns after how many seconds."""
        if self._loop.time() - self._started_s >= WAITS_S[-1]:
            self._failures = 0
        wait_s = WAITS_S[min(self._failures, len(WAITS_S) - 1)]
        self._failures += 1
        self._later(wait_s)
        return wait_s

    def stop(self) -> None:
        """Do not start it again."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _later(self, wait_s: float) -> None:
        self.stop()
        self._timer = self._loop.call_later(wait_s, self._start_again)

    def _start_again(self) -> None:
        self._timer = None
        try:
            self._start()
        except HostError as error:
            log.error("%s; trying again in %g s", error, WAITS_S[-1])
            self._later(WAITS_S[-1])
