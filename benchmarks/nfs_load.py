# SPDX-License-Identifier: GPL-3.0-or-later
"""File operations for a Linux guest: `nfs_load.py DIRECTORY`. Prints the seconds of each step as JSON."""

from __future__ import annotations

import fcntl
import json
import os
import sys
import time
from pathlib import Path

FILES, MEBIBYTES, APPENDS = 200, 32, 100


def create() -> None:
    for number in range(FILES):
        Path(str(number)).write_bytes(bytes(4096))


def list_long() -> None:
    assert len([entry.stat() for entry in os.scandir()]) == FILES


def read_small() -> None:
    for number in range(FILES):
        Path(str(number)).read_bytes()


def append() -> None:
    with open("log", "ab", buffering=0) as file:
        for _ in range(APPENDS):
            fcntl.lockf(file, fcntl.LOCK_EX)
            file.write(b"line\n")
            fcntl.lockf(file, fcntl.LOCK_UN)


STEPS = {
    f"create {FILES} files of 4 KiB": create,
    "list them with attributes": list_long,
    "list them again": list_long,
    "read them": read_small,
    f"append {APPENDS} times under a lock": append,
    f"write {MEBIBYTES} MiB": lambda: Path("large").write_bytes(bytes(MEBIBYTES << 20)),
    f"read {MEBIBYTES} MiB": Path("large").read_bytes,
}


def main(directory: Path) -> None:
    owner = directory.parent.stat().st_uid
    os.seteuid(owner)
    directory.mkdir()
    os.chdir(directory)
    seconds = {}
    for name, step in STEPS.items():
        # The client's cache would hide that of the server.
        os.seteuid(0)
        Path("/proc/sys/vm/drop_caches").write_text("3", encoding="ascii")
        os.seteuid(owner)
        began_s = time.monotonic()
        step()
        seconds[name] = time.monotonic() - began_s
    os.unlink("large")
    print(json.dumps(seconds))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
