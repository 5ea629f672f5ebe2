# SPDX-License-Identifier: GPL-3.0-or-later
"""A program for guests that uses locks on NFS mounts: `lock_user.py ROLE DIRECTORY...`.

It prints a line for each attempt: the directory, and "ok" or what has gone wrong.
"""

from __future__ import annotations

import fcntl
import itertools
import os
import sys
import threading
import time

_PAUSE_S = 0.5
NEW_FILES = 100
STOLEN = "the rival has got the lock"


def hold(directory):
    """Lock a file once, and go on writing. With NFSv4 a write fails if the lock is lost."""
    file = os.open(f"{directory}/held", os.O_RDWR | os.O_CREAT)
    fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    while True:
        os.pwrite(file, b"held", 0)
        os.fsync(file)
        yield


def steal(directory):
    """Ask for the holder's lock again and again. In a grace period the kernel waits."""
    file = os.open(f"{directory}/held", os.O_RDWR)
    while True:
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            yield
        else:
            raise OSError(STOLEN)


def lock_new_file(path):
    fcntl.lockf(os.open(path, os.O_RDWR), fcntl.LOCK_EX)
    os._exit(0)


def arrive(directory):
    """End when a new open and lock have succeeded. Each attempt is new, because Linux retries ever later."""
    for number in itertools.count():
        threading.Thread(target=lock_new_file, args=(f"{directory}/new-{number % NEW_FILES}",)).start()
        yield


def repeat(role, directory):
    try:
        for _ in role(directory):
            os.write(1, f"{directory} ok\n".encode())
            time.sleep(_PAUSE_S)
    except OSError as error:
        os.write(1, f"{directory} {error}\n".encode())


if __name__ == "__main__":
    role = {"hold": hold, "steal": steal, "arrive": arrive}[sys.argv[1]]
    for each in sys.argv[2:]:
        threading.Thread(target=repeat, args=(role, each)).start()
