# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m tests.cluster.opener SHARE ADDRESS...`: a client at each address opens one file in a loop.

Each client also holds that file open, with a lease and a byte-range lock. So smbd reads leases.tdb and
brlock.tdb in every open, while it holds the file's record of locking.tdb. A client whose connection ends
connects again. After ten opens it prints its address, and the monotonic time at which it began them. If the
server refuses a request, the program ends with the error.
"""

from __future__ import annotations

import itertools
import os
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import closing, suppress

from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER

_RECONNECT_S = 0.1
#: Each session locks another byte: the lock of a lost session may still be there.
_offsets = itertools.count()


def _open(connection):
    return connection.call(smb.create("common", smb.READ_AND_WRITE, smb.OPEN_IF, leased=True))


def _work(share, address):
    with closing(
        smb.SmbConnection(address, share, USER, PASSWORD, connect_timeout_s=_RECONNECT_S)
    ) as connection:
        held = _open(connection)
        assert held.has_lease
        connection.call(smb.lock(held.handle, next(_offsets), 1, smb.LOCK_NOW))
        while True:
            began_s = time.monotonic()
            for _ in range(10):
                connection.call(smb.close(_open(connection).handle))
            os.write(1, f"{address} {began_s}\n".encode())


def _work_and_reconnect(share, address):
    while True:
        with suppress(OSError):
            _work(share, address)
        time.sleep(_RECONNECT_S)


if __name__ == "__main__":
    pool = ThreadPoolExecutor(len(sys.argv))
    clients = [pool.submit(_work_and_reconnect, sys.argv[1], address) for address in sys.argv[2:]]
    traceback.print_exception(next(as_completed(clients)).exception())
    os._exit(1)
