# SPDX-License-Identifier: GPL-3.0-or-later
"""The test bed's clients notice what they are there for. Each test does the damage by hand."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import EXPORT, LUN_FILE, Bed
from ctdbpy.lab.clients.iscsi import IscsiWriter
from ctdbpy.lab.clients.nfs.lockers import Locker, Lockers
from ctdbpy.lab.soak.history import History
from ctdbpy.lab.soak.nfs_workloads import NfsWorkloads
from ctdbpy.net.rpc import oncrpc
from ctdbpy.wire.xdr import opaque, uint

pytestmark = pytest.mark.timeout(900)
LIMIT_S = 120


@pytest.fixture(scope="module")
def bed():
    with Bed(2) as built:
        yield built


def overwrite(bed, path, offset):
    with bed.lab.path("n0", path).open("r+b") as file:
        file.seek(offset)
        file.write(b"?")


@pytest.mark.release
def test_the_shipped_settings_cause_no_warning(bed):
    bed.lab.wait_for("n0", "ctdbctl status --check", timeout_s=40)


@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.release
def test_a_lock_that_a_rival_gets_is_reported(bed, version):
    with Lockers(bed, [version], bed.addresses[:1], is_idle=True) as lockers:
        holder = lockers.mounts[Locker("holder", version, bed.addresses[0])]
        holder.unlock(holder.files[0], 0, 1)
        report = lockers.report()
        assert len(report.stolen) == 1 and report.problems == report.stolen
        assert not lockers.report().problems


@pytest.mark.release
def test_a_reclaim_outside_a_grace_period_is_reported_as_a_lost_lock(bed):
    with Lockers(bed, [3], bed.addresses[:1], name="nas") as lockers:
        holder = lockers.mounts[Locker("holder", 3, bed.addresses[0])]
        file, monitor = holder.files[0], oncrpc.RpcService("status", oncrpc.STATUS, 1)
        with bed.lab.network("n0"):
            oncrpc.call(holder.host.address, monitor, 6, opaque(b"nas") + uint(99), timeout_s=LIMIT_S)
        wait_until("the holder has tried to reclaim", lambda: file.lost, timeout_s=LIMIT_S)
        assert "DENIED_GRACE_PERIOD" in lockers.report().lost[0]


@pytest.mark.release
def test_an_overwritten_append_is_missed(bed):
    stopping = threading.Event()
    with ThreadPoolExecutor() as pool, closing(NfsWorkloads(bed, History(), stopping, print)) as nfs:
        for loop in nfs.loops():
            pool.submit(loop)
        wait_until("the clients append", lambda: len(nfs.appends[3]) > 5, timeout_s=LIMIT_S)
        stopping.set()
        record, offset = nfs.appends[3][2]
        overwrite(bed, f"{EXPORT}/appends-3", offset)
        read = nfs.read_appends(3)
    assert read.acknowledged - read.found == {record}


@pytest.mark.release
def test_an_overwritten_block_is_missed(bed):
    writer, stopping = IscsiWriter(bed, 0.01), threading.Event()
    with ThreadPoolExecutor() as pool:
        pool.submit(writer.run, stopping)
        try:
            wait_until("the initiator writes", lambda: len(writer.progress) > 5, timeout_s=LIMIT_S)
        finally:
            stopping.set()
    overwrite(bed, LUN_FILE, 3 * 512 + 100)
    acknowledged, found = writer.read_back()
    assert acknowledged - found == {3}
