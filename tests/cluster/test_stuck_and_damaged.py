# SPDX-License-Identifier: GPL-3.0-or-later
"""An smbd stops inside a lock, or a database file is damaged, with the shipped settings."""

from __future__ import annotations

import struct
import threading
import time
from contextlib import suppress

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from tests.cluster.test_partial_failures import connect, status, wait, write

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

BUDGET_S = 45


@pytest.fixture(scope="module")
def bed():
    with Bed(3, ["smb"]) as bed:
        yield bed


def lock_of(bed, pid):
    """Which kind of lock this stopped process of node 2 has in locking.tdb."""
    if bed.lab.shell("n2", "timeout 2 ctdb cattdb locking.tdb >/dev/null || echo locked"):
        return "chain"
    content = bed.lab.path("n2", "/var/lib/ctdb/volatile/locking.tdb.2").read_bytes()
    # The record's header ends with zeros. No watchers and the exclusive holder follow.
    return "g_lock" if struct.pack("<IQII", 0, int(pid), 0, 2) in content else ""


@pytest.mark.parametrize(("kind", "waiter"), [("chain", "n2"), ("g_lock", "n2"), ("g_lock", "n0")])
def test_a_stopped_smbd_is_named_and_killed_without_a_recovery(bed, kind, waiter):
    lab, name, holders = bed.lab, f"{kind}-{waiter}".replace("_", ""), bed.holders()
    with connect(bed, holders["n2"][0], 600) as client, connect(bed, holders[waiter][0], 600) as other:
        write(client, name)
        pid = lab.shell("n2", f"smbstatus -L | awk -F'[: ]' '/ {name} /{{print $2}}'").strip()
        opens = []

        def open_and_close():
            with suppress(OSError, LabError):
                while True:
                    client.call(smb.close(client.call(smb.create(name, 1, smb.OPEN)).handle))

        def blocks_the_other():
            lab.shell("n2", f"kill -CONT {pid}; sleep 0.05; kill -STOP {pid}; sleep 0.05")
            if lock_of(bed, pid) != kind:
                return False
            thread = threading.Thread(target=lambda: other.call(smb.close(write(other, name))), daemon=True)
            opens.append((thread, time.monotonic()))
            thread.start()
            thread.join(2)
            return thread.is_alive()

        threading.Thread(target=open_and_close, daemon=True).start()
        try:
            wait_until("smbd is stopped inside the lock", blocks_the_other, timeout_s=180)
            thread, began_s = opens[-1]
            wait(bed, "the process is named", lambda: f"locked by process {pid} (smbd" in status(bed), 20)
            assert f"locked by process {pid} (smbd" in bed.ctl(f"why {name}")
            thread.join(BUDGET_S)
            print(f"the client has waited {time.monotonic() - began_s:.0f} s")
            assert time.monotonic() - began_s < BUDGET_S
            write(other, name)
        finally:
            lab.shell("n2", f"kill -KILL {pid} || true")
    wait(bed, "all is well again", lambda: status(bed).startswith("OK"))
