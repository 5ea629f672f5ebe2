# SPDX-License-Identifier: GPL-3.0-or-later
"""Long waits for locks are logged, and the administrator's script finds out which processes hold them."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

from ctdbpy.daemon.databases.long_waits import LockWait, LockWaitMonitor
from ctdbpy.store.tdb import Tdb
from tests.unit.daemon.conftest import Cluster, wait_until
from tests.unit.daemon.databases.test_worker_pool import send_call

#: `python -m ctdbpy.daemon` with a short limit for waits.
HASTY = """
import sys
from ctdbpy.daemon.databases import long_waits
from ctdbpy.daemon.start import main
long_waits.CHECK_INTERVAL_S = 0.2
sys.exit(main())
"""

RECORD = LockWait(1, 40, True, "/volatile/locking.tdb.0", True)
DATABASE = LockWait(2, 41, False, "/persistent/secrets.tdb.0", False)


class Stage:
    def __init__(self, script: Path | None = None) -> None:
        self.waits = [RECORD]
        self.said: list[str] = []
        self.ran: list[list[str]] = []
        self.long = LockWaitMonitor(lambda: self.waits, script, self._run, self.said.append, self._spawn)

    async def _run(self, argv: list[str]) -> None:
        self.ran.append(argv)

    def _spawn(self, _name: str, coro: Coroutine[Any, Any, None]) -> None:
        asyncio.run(coro)


def test_a_long_wait_is_logged_once() -> None:
    stage = Stage()
    stage.long.check()
    assert not stage.said
    stage.long.check()
    stage.long.check()
    first, second = stage.said
    assert "held a record of '/volatile/locking.tdb.0' locked for more than 10 s;" in first
    assert "lock debug script" in first
    assert "more than 20 s" in second


def test_many_short_waits_are_no_long_one() -> None:
    stage = Stage()
    for number in range(5):
        stage.waits = [LockWait(number, 40, True, RECORD.path, True)]
        stage.long.check()
    assert not stage.said


def test_the_script_is_called_as_upstream_calls_it() -> None:
    stage = Stage(Path("/etc/ctdb/debug_locks.sh"))
    stage.long.check()
    stage.long.check()
    stage.waits = [DATABASE]
    stage.long.check()
    stage.long.check()
    assert stage.ran == [
        ["/etc/ctdb/debug_locks.sh", "40", "RECORD", "/volatile/locking.tdb.0", "MUTEX"],
        ["/etc/ctdb/debug_locks.sh", "41", "DB", "/persistent/secrets.tdb.0", "FCNTL"],
    ]
    assert all("lock debug script" not in line for line in stage.said)


def test_the_daemon_runs_the_script_for_a_record_that_a_program_keeps_locked(make: Cluster) -> None:
    daemon = make(conf="[database]\nlock debug script = look.sh\n")[0]
    script = daemon.base / "look.sh"
    script.write_text(
        '#!/bin/sh\necho "called with $2 $4 for $(basename "$3"), process $(cat "/proc/$1/comm")"\n'
    )
    script.chmod(0o755)
    daemon.start(program=("-c", HASTY))
    with daemon.connect() as waiting:
        db_id, path, flags = waiting.attach("contended.tdb")
        with Tdb.open(path, flags=flags, open_flags=os.O_RDWR) as tdb:
            tdb.chainlock(b"held")
            send_call(waiting, db_id, b"held", 7)
            wait_until(lambda: "called with" in daemon.log_path.read_text(), "the script has run")
