# SPDX-License-Identifier: GPL-3.0-or-later
"""A worker's child process, which holds the locks of frozen databases.

The worker cannot hold them itself: libtdb starts no transaction while its own process holds locks.

Source: docs/decisions/002.
"""

from __future__ import annotations

import errno
import os
import signal
import socket
from collections.abc import Iterable

from ctdbpy.errors import StoreError
from ctdbpy.store.tdb import Tdb
from ctdbpy.store.workers.pdeathsig import die_with_parent
from ctdbpy.store.workers.waiter import serve
from ctdbpy.store.workers.waiter_ipc import ANSWER_SIZE, Op, WaitRequest, pop_answer


class LockHolderProcess:
    """A lock waiter that belongs to this worker. `socket` is readable when it has replied or exited."""

    def __init__(self, inherited: Iterable[Tdb | socket.socket]) -> None:
        """Fork the child. It closes `inherited`: the worker's sockets, and each file that it will lock.

        libtdb opens a file only once per process. None of these files may have an open transaction.
        """
        self.socket, child_socket = socket.socketpair()
        parent_pid = os.getpid()
        self.pid = os.fork()
        if self.pid == 0:
            try:
                die_with_parent(parent_pid)
                for each in (self.socket, *inherited):
                    each.close()
                serve(child_socket)
            finally:
                os._exit(0)
        child_socket.close()

    def try_lock(self, tdb: Tdb) -> bool:
        """Try to lock all chains of a file without blocking. Returns whether that succeeded."""
        self._send(Op.TRY_LOCKALL, tdb)
        return self._receive_errno() == 0

    def begin_lock(self, tdb: Tdb) -> None:
        """Start locking all chains of a file. Call `finish_lock` when `socket` is readable."""
        self._send(Op.LOCKALL, tdb)

    def finish_lock(self, tdb: Tdb) -> None:
        """Raises StoreError if the process could not get the locks."""
        if self._receive_errno():
            raise StoreError(
                f"cannot freeze {tdb.path!r}: the process that locks it failed; can it open the file?"
            )

    def release(self, tdb: Tdb) -> None:
        """Release the locks of a file. If that fails, the process is killed, which releases them, too."""
        self._send(Op.RELEASE, tdb)
        if self._receive_errno():
            os.kill(self.pid, signal.SIGKILL)

    def forget(self, tdb: Tdb) -> None:
        """Close a file that is not locked."""
        self._send(Op.FORGET, tdb)
        self._receive_errno()

    def kill(self) -> None:
        """Kill the process, even if it waits for a lock."""
        self.socket.close()
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)

    def _send(self, op: Op, tdb: Tdb) -> None:
        try:
            self.socket.sendall(WaitRequest(0, op, tdb.open_flags, tdb.path).pack())
        except ConnectionError:
            pass  # `_receive_errno` reports that the process is gone.

    def _receive_errno(self) -> int:
        """Return 0 or an errno."""
        try:
            answer = pop_answer(bytearray(self.socket.recv(ANSWER_SIZE, socket.MSG_WAITALL)))
        except ConnectionError:
            answer = None
        return errno.ESRCH if answer is None else answer.errno
