# SPDX-License-Identifier: GPL-3.0-or-later
"""An smbd stops inside a lock, or a database file is damaged, with the shipped settings."""

from __future__ import annotations

import os
import re
import struct
import threading
import time
from contextlib import suppress

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.store.chains import HEADER_BYTES
from ctdbpy.store.databases import HASH_SIZE
from tests.cluster.smb_sessions import connect, serves, session_kept, status, wait, write

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

BUDGET_S = 45
MUTEXES_END = 40 * HASH_SIZE


@pytest.fixture(scope="module")
def bed():
    with Bed(3, ["smb"]) as bed:
        yield bed


def lock_of(bed, pid):
    """Which kind of lock this stopped process of node 2 has in locking.tdb."""
    content = bed.lab.path("n2", "/var/lib/ctdb/volatile/locking.tdb.2").read_bytes()
    if struct.pack("=I", int(pid)) in content[HEADER_BYTES:MUTEXES_END]:
        return "chain"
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
            wait_until("smbd is stopped inside the lock", blocks_the_other, timeout_s=180, pause_s=0.01)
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


PASSDB = "/var/lib/ctdb/persistent/passdb.tdb.0"


def test_a_block_of_zeros_in_the_passwords_is_repaired_and_no_session_is_lost(bed):
    password_hash = bytes.fromhex(bed.lab.shell("n0", f"pdbedit -Lw {bed.user}").split(":")[3])
    with session_kept(bed, "n0"):
        with bed.lab.path("n0", PASSDB).open("r+b") as file:
            for each in re.finditer(re.escape(password_hash), file.read()):
                os.pwrite(file.fileno(), bytes(4096), each.start() // 4096 * 4096)
        wait(bed, "logins work again", lambda: serves(bed), BUDGET_S)
    assert "passdb.tdb.0.corrupted." in bed.ctl("db kept")
    status = bed.lab.ctdbctl("n0", "status", "--check", timeout_s=60).stdout
    assert "damaged copies of databases were put aside" in status and "may be missing" not in status


def test_deleted_passwords_come_back_without_a_restart_of_the_daemon(bed):
    pid, file = bed.cluster.pid("n0"), bed.lab.path("n0", PASSDB)
    with session_kept(bed, "n1"):
        file.unlink()
        serves(bed)
        wait(bed, "logins work again", lambda: file.exists() and serves(bed), BUDGET_S)
        wait(bed, "node 0 serves", lambda: bed.balance() and serves(bed))
    assert bed.cluster.pid("n0") == pid and bed.user in bed.lab.shell("n0", "pdbedit -L")
