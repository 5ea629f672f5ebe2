# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m tests.cluster.pause_client ADDRESS...`: one SMB session at each address, which never reconnects.

Each keeps a file open and writes to it. It also opens a file that all use, and so needs the other nodes.
After each round it prints its address, and the monotonic time at which the round began. If a session is lost,
the program ends with the error.
"""

from __future__ import annotations

import os
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor, as_completed

from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER

_PACE_S = 0.2


def _work(address):
    connection = smb.SmbConnection(address, "share", USER, PASSWORD, connect_timeout_s=30)
    held = connection.call(smb.create(address, smb.READ_AND_WRITE, smb.OPEN_IF))
    while True:
        began_s = time.monotonic()
        connection.call(smb.write(held.handle, 0, b"x"))
        common = connection.call(smb.create("common", smb.READ_AND_WRITE, smb.OPEN_IF))
        connection.call(smb.close(common.handle))
        os.write(1, f"{address} {began_s}\n".encode())
        time.sleep(_PACE_S)


if __name__ == "__main__":
    pool = ThreadPoolExecutor(len(sys.argv))
    clients = [pool.submit(_work, address) for address in sys.argv[1:]]
    traceback.print_exception(next(as_completed(clients)).exception())
    os._exit(1)
