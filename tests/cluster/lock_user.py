# SPDX-License-Identifier: GPL-3.0-or-later
"""A program for guests that uses locks on NFS mounts: `lock_user.py ROLE FILE...`.

It prints a line for each attempt: the file, and "ok" or what has gone wrong.
"""

from __future__ import annotations

import fcntl
import itertools
import os
import sys
import threading
import time

_PAUSE_S = 0.5
STOLEN = "the rival has got the lock"


def hold(path):
    """Lock a file once, and go on writing numbers. With NFSv4 a write fails if the lock is lost."""
    file = os.open(path, os.O_RDWR | os.O_CREAT)
    fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    for number in itertools.count():
        os.write(file, b"%d\n" % number)
        os.fsync(file)
        yield


def steal(path):
    """Ask for the holder's lock again and again. In a grace period the kernel waits."""
    with open(path, "r+b") as file:
        while True:
            try:
                fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                yield
            else:
                raise OSError(STOLEN)


def repeat(role, path):
    try:
        for _ in role(path):
            os.write(1, f"{path} ok\n".encode())
            time.sleep(_PAUSE_S)
    except OSError as error:
        os.write(1, f"{path} {error} at {time.strftime('%T')}\n".encode())


if __name__ == "__main__":
    role = {"hold": hold, "steal": steal}[sys.argv[1]]
    # An export may squash root.
    os.setuid(os.stat(os.path.dirname(sys.argv[2])).st_uid)
    threads = [threading.Thread(target=repeat, args=(role, each)) for each in sys.argv[2:]]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
