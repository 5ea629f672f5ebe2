# SPDX-License-Identifier: GPL-3.0-or-later
"""A helper process, the socket to it, and the backoff for its restarts."""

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
#: Delays before successive restarts. The backoff is reset once a helper has run as long as the last delay.
RESTART_DELAYS_S: Final = (0.0, 0.1, 0.5, 2.0, 5.0)


class HelperSocket:
    """The socket to a helper. The loop reads from it between `listen` and `close`."""

    def __init__(self, connection: socket.socket, kill: Callable[[], None]) -> None:
        self.socket = connection
        self._kill = kill
        self._loop = asyncio.get_running_loop()
        self._unsent: deque[memoryview] = deque()
        self.is_closed = False
        self._is_paused = False
        self._read_bytes = READ_BYTES
        self._on_data: Callable[[bytes], None] = lambda _data: None
        self._on_exit: Callable[[str], None] = lambda _reason: None
        self._on_drained: Callable[[], None] = lambda: None

    @property
    def has_backlog(self) -> bool:
        """True while data is queued because the process reads slowly."""
        return bool(self._unsent)

    def listen(
        self,
        on_data: Callable[[bytes], None],
        on_exit: Callable[[str], None],
        on_drained: Callable[[], None] = lambda: None,
        *,
        read_bytes: int = READ_BYTES,
    ) -> None:
        """Start to read from the process.

        on_exit: Called with the reason when the process has exited. It has to call `close`. on_drained:
        Called when a backlog has been sent completely.
        """
        self._on_data, self._on_exit, self._on_drained = on_data, on_exit, on_drained
        self._read_bytes = read_bytes
        self._loop.add_reader(self.socket.fileno(), self._on_readable)

    def send(self, *pieces: bytes | bytearray | memoryview) -> None:
        """Send the data, or queue it if the socket is full. Does nothing after `close`."""
        if self.is_closed:
            return
        is_waiting = bool(self._unsent)
        self._unsent += [memoryview(piece) for piece in pieces if piece]
        if not is_waiting:
            self._write()

    def send_soon(self, *pieces: bytes) -> None:
        """Like `send`, but batched until the next loop iteration, so that the process wakes only once."""
        if self.is_closed:
            return
        if not self._unsent:
            self._loop.call_soon(self._write)
        self._unsent += [memoryview(piece) for piece in pieces if piece]

    def send_fds(self, data: bytes, fds: Sequence[int]) -> None:
        """Send some bytes together with descriptors, before anything else."""
        try:
            socket.send_fds(self.socket, [data], fds)
        except OSError as error:
            self._fail(error)

    def pause(self) -> None:
        """Read nothing until `resume` is called. The process soon blocks, because it cannot write more."""
        if not self._is_paused and not self.is_closed:
            self._is_paused = True
            self._loop.remove_reader(self.socket.fileno())

    def resume(self) -> None:
        if self._is_paused and not self.is_closed:
            self._is_paused = False
            self._loop.add_reader(self.socket.fileno(), self._on_readable)

    def close(self, *, kill: bool) -> None:
        """Close the socket. The process notices that, and exits by itself unless it is killed at once."""
        if self.is_closed:
            return
        self.is_closed = True
        self._unsent.clear()
        self._loop.remove_reader(self.socket.fileno())
        self._loop.remove_writer(self.socket.fileno())
        self.socket.close()
        if kill:
            self._kill()

    def _write(self) -> bool:
        """Send as much as the socket accepts. Returns True if nothing is left."""
        try:
            while self._unsent:
                sent = self.socket.sendmsg(islice(self._unsent, PIECES_MAX))
                while sent:
                    piece = self._unsent.popleft()
                    if sent < len(piece):
                        self._unsent.appendleft(piece[sent:])
                    sent -= min(sent, len(piece))
        except (BlockingIOError, InterruptedError):
            self._loop.add_writer(self.socket.fileno(), self._on_writable)
            return False
        except OSError as error:
            self._unsent.clear()
            self._fail(error)
            return False
        return True

    def _on_writable(self) -> None:
        self._loop.remove_writer(self.socket.fileno())
        if self._write():
            self._on_drained()

    def _on_readable(self) -> None:
        try:
            data = self.socket.recv(self._read_bytes)
        except (BlockingIOError, InterruptedError):
            return
        except ConnectionResetError:
            # The process exited before it had read everything that was sent to it.
            data = b""
        except OSError as error:
            self._on_exit(os.strerror(error.errno or 0))
            return
        if data:
            self._on_data(data)
        else:
            self._on_exit("its process is gone")

    def _fail(self, error: OSError) -> None:
        """Report the failure from the loop: the caller of `send` does not expect a callback."""
        self._loop.call_soon(self._report_exit, os.strerror(error.errno or 0))

    def _report_exit(self, reason: str) -> None:
        # Deliver the process's last messages first: they may explain its exit.
        while not self.is_closed:
            try:
                data = self.socket.recv(self._read_bytes)
            except OSError:
                data = b""
            if not data:
                self._on_exit(reason)
                return
            self._on_data(data)


class HelperProcess(HelperSocket):
    """A helper that is the daemon's own child, with an interpreter of its own."""

    def __init__(
        self,
        children: Children,
        module: str,
        *arguments: str,
        death_signal: signal.Signals = signal.SIGKILL,
        environ: Mapping[str, str] | None = None,
    ) -> None:
        """Start it. Raises HostError."""
        self.child, connection = start_helper(
            children, module, *arguments, death_signal=death_signal, environ=environ
        )
        super().__init__(connection, self.child.kill)
        self.pid = self.child.pid


class RestartBackoff:
    """Restarts a helper that has exited: the first time immediately, then with growing delays."""

    def __init__(self, start: Callable[[], None]) -> None:
        """Use `start`, which raises HostError if the helper cannot be started."""
        self._start = start
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._started_s = 0.0
        self._failures = 0

    def mark_started(self) -> None:
        self._started_s = self._loop.time()

    def schedule_restart(self) -> float:
        """Schedule a restart. Returns its delay in seconds."""
        if self._loop.time() - self._started_s >= RESTART_DELAYS_S[-1]:
            self._failures = 0
        wait_s = RESTART_DELAYS_S[min(self._failures, len(RESTART_DELAYS_S) - 1)]
        self._failures += 1
        self._set_timer(wait_s)
        return wait_s

    def stop(self) -> None:
        """Cancel a pending restart."""
        if self._timer is not None:
            self._timer.cancel()

    def _set_timer(self, wait_s: float) -> None:
        self.stop()
        self._timer = self._loop.call_later(wait_s, self._restart)

    def _restart(self) -> None:
        try:
            self._start()
        except HostError as error:
            log.error("%s; trying again in %g s", error, RESTART_DELAYS_S[-1])
            self._set_timer(RESTART_DELAYS_S[-1])
