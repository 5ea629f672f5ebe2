# SPDX-License-Identifier: GPL-3.0-or-later
"""The process that waits for a contended lock, so that the daemon need not.

The fork server starts it; `python -m ctdbpy.store.workers.waiter FD` runs one standalone. `waiter_ipc`
describes the messages on its socket. A waiter acquires locks through its own TDB handles, and holds them
until RELEASE. It exits when the socket closes or its parent exits, even while blocked. The kernel then
releases its locks.
"""

from __future__ import annotations

import errno
import os
import signal
import socket
import struct
import sys
from typing import NoReturn

from ctdbpy.errors import StoreError
from ctdbpy.store.tdb import Tdb
from ctdbpy.store.workers.pdeathsig import die_with_parent
from ctdbpy.store.workers.waiter_ipc import Op, WaitAnswer, WaitRequest, pop_request

# Limit of open or locked files. The kernel releases at most 2,048 robust mutexes of a process that dies.
_OPEN_MAX = 512


class Waiter:
    """Takes, holds and releases locks. It never waits for one while it holds another."""

    def __init__(self) -> None:
        self._open: dict[str, Tdb] = {}
        self._held: dict[str, WaitRequest] = {}

    def handle(self, request: WaitRequest) -> WaitAnswer:
        """Execute a request; wait for a lock as long as it takes."""
        try:
            error_code = self._execute(request)
        except StoreError:
            error_code = errno.EIO
        return WaitAnswer(request.id, -1 if error_code else 0, error_code)

    def _execute(self, request: WaitRequest) -> int:
        match request.op:
            case Op.CHAIN | Op.LOCKALL:
                if self._held:
                    return errno.EBUSY
                tdb = self._open_tdb(request)
                if request.op is Op.CHAIN:
                    tdb.chainlock(request.key)
                else:
                    tdb.lockall()
                self._held[request.path] = request
            case Op.TRY_LOCKALL:
                if request.path in self._held or len(self._held) >= _OPEN_MAX:
                    return errno.EBUSY
                if not self._open_tdb(request).lockall_nonblock():
                    return errno.EAGAIN
                self._held[request.path] = request
            case Op.RELEASE:
                held = self._held.pop(request.path or next(iter(self._held), ""), None)
                if held is None:
                    return errno.ENOLCK
                tdb = self._open[held.path]
                if held.op is Op.CHAIN:
                    tdb.chainunlock(held.key)
                else:
                    tdb.unlockall()
            case Op.FORGET:
                if request.path in self._held:
                    return errno.EBUSY
                if forgotten := self._open.pop(request.path, None):
                    forgotten.close()
        return 0

    def _open_tdb(self, request: WaitRequest) -> Tdb:
        tdb = self._open.pop(request.path, None)
        if tdb is not None and _is_replaced(tdb, request.path):
            tdb.close()
            tdb = None
        if tdb is None:
            if len(self._open) >= _OPEN_MAX:
                # Evict the least recently used file.
                self._open.pop(next(path for path in self._open if path not in self._held)).close()
            tdb = Tdb.open(request.path, flags=request.tdb_flags, open_flags=os.O_RDWR)
        self._open[request.path] = tdb
        return tdb


def _is_replaced(tdb: Tdb, path: str) -> bool:
    # After a detach, the file may have been removed, and created again under the same name.
    try:
        status = os.stat(path)
        return tdb.identity != (status.st_dev, status.st_ino)
    except OSError:
        return True


def inherited_socket() -> socket.socket:
    """Return the socket whose descriptor is argv[1]. This process will die with the socket's creator."""
    # Ignore Ctrl-C in a terminal. The daemon handles it, and needs its helpers until it has finished.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    connection = socket.socket(fileno=int(sys.argv[1]))
    pid, _, _ = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    die_with_parent(pid)
    return connection


def serve(connection: socket.socket) -> None:
    """Answer requests until the socket closes."""
    waiter = Waiter()
    received = bytearray()
    while data := connection.recv(65536):
        received += data
        while request := pop_request(received):
            connection.sendall(waiter.handle(request).pack())


def run(connection: socket.socket) -> NoReturn:
    """Run a waiter until the socket closes, then exit."""
    try:
        serve(connection)
    except ConnectionError:
        pass
    # Exit without clean-up: the kernel releases a robust mutex only if it is still mapped.
    os._exit(0)


if __name__ == "__main__":
    run(inherited_socket())
