# SPDX-License-Identifier: GPL-3.0-or-later
"""A program that holds a record of one database while it uses another, as smbd does in every open.

    nesting_program.py NEED GO

It prints "holds PID" when it has the first record. When the file GO exists it does what NEED says, releases
the record, and prints "done" and the number of times that the inner record has been changed.
"""

from __future__ import annotations

import os
import sys
import threading
from pathlib import Path

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach, open_file
from ctdbpy.client.records import locked
from ctdbpy.wire.constants import DbFlag

#: What the program needs while it holds its record: the name of a volatile database.
NEEDS = {"record": "inner.tdb", "new-database": "late.tdb"}


def main(need: str, go: Path) -> None:
    with Connection(timeout_s=300) as connection:
        outer = attach(connection, "outer.tdb", DbFlag(0))
        with open_file(connection, outer) as outer_file, locked(connection, outer_file, outer, b"file"):
            print(f"holds {os.getpid()}", flush=True)
            while not go.exists():
                # A wait for a futex may be one for the storage. A program that only sleeps is killed sooner.
                threading.Event().wait(0.005)
            inner = attach(connection, NEEDS[need], DbFlag(0))
            with open_file(connection, inner) as file, locked(connection, file, inner, b"lease") as record:
                count = int(record.value or b"0") + 1
                record.store(b"%d" % count)
    print(f"done {count}", flush=True)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
