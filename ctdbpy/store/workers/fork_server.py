# SPDX-License-Identifier: GPL-3.0-or-later
"""The parent of all workers and waiters. It loads their code once, and forks when the daemon needs one.

A forked process is ready in a millisecond and shares most of its memory. A new interpreter takes 40 ms and
7 MB, while a client waits. The daemon cannot fork itself: it has the databases open, and its memory locked.

The daemon starts it as `python -m ctdbpy.store.workers.fork_server FD`; `fork_ipc` describes the messages. It
exits, together with its children, when the socket closes or the daemon exits.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
import sys
from contextlib import suppress

from ctdbpy.store.tdb import robust_mutexes_supported
from ctdbpy.store.workers import sampler, waiter, worker
from ctdbpy.store.workers.fork_ipc import COMMAND, STARTED, ForkCommand
from ctdbpy.store.workers.pdeathsig import die_with_parent, set_name
from ctdbpy.waiting import readable

_ENTRY_POINTS = {
    ForkCommand.WORKER: worker.run,
    ForkCommand.WAITER: waiter.run,
    ForkCommand.SAMPLER: sampler.run,
}
#: Poll interval for reaping killed children.
_REAP_S = 0.05


class ForkServer:
    """Starts and kills children on the daemon's command."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        #: Pids by child id. A child is reaped only after KILL, so that its pid cannot be reused earlier.
        self._pids: dict[int, int] = {}
        self._killed: list[int] = []

    def run(self) -> None:
        """Work until the daemon closes the socket."""
        while True:
            # A child may hang in the kernel. Waiting for it would delay the start of others.
            self._killed = [pid for pid in self._killed if not os.waitpid(pid, os.WNOHANG)[0]]
            if not readable([self._connection], _REAP_S if self._killed else None):
                continue
            data, descriptors, _flags, _address = socket.recv_fds(self._connection, COMMAND.size, 1)
            if len(data) < COMMAND.size:
                return
            child_id, command = COMMAND.unpack(data)
            if command == ForkCommand.KILL:
                self._kill(child_id)
            elif descriptors:
                with socket.socket(fileno=descriptors[0]) as child_socket:
                    self._start(child_id, ForkCommand(command), child_socket)

    def kill_all(self) -> None:
        """Kill all children, and wait until they have closed the databases."""
        for child_id in list(self._pids):
            self._kill(child_id)
        for pid in self._killed:
            os.waitpid(pid, 0)

    def _start(self, child_id: int, command: ForkCommand, child_socket: socket.socket) -> None:
        parent_pid = os.getpid()
        try:
            pid = os.fork()
        except OSError as error:
            # The daemon notices that the socket is closed.
            with suppress(OSError):
                print(f"cannot start a {command.name.lower()}: {error.strerror}", file=sys.stderr, flush=True)
            return
        if pid == 0:
            try:
                die_with_parent(parent_pid)
                self._connection.close()
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
                set_name(f"ctdbpy-{command.name.lower()}")
                _ENTRY_POINTS[command](child_socket)
            except BaseException as error:
                sys.excepthook(type(error), error, error.__traceback__)
            finally:
                os._exit(1)
        self._pids[child_id] = pid
        self._connection.sendall(STARTED.pack(child_id, pid))

    def _kill(self, child_id: int) -> None:
        if pid := self._pids.pop(child_id, 0):
            os.kill(pid, signal.SIGKILL)
            self._killed.append(pid)


def main() -> None:
    """Serve the socket whose descriptor is the only argument."""
    connection = waiter.inherited_socket()
    # The daemon stops this process by closing the socket.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    # libtdb forks to find this out. The children inherit the result.
    robust_mutexes_supported()
    # A garbage collection in a child would write to the shared objects, and so copy their pages.
    gc.freeze()
    server = ForkServer(connection)
    try:
        server.run()
    except ConnectionError:
        pass
    server.kill_all()
    os._exit(0)


if __name__ == "__main__":
    main()
