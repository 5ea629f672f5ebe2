# SPDX-License-Identifier: GPL-3.0-or-later
"""The records of planned maintenance are read without locks."""

from __future__ import annotations

import multiprocessing
import time

from ctdbpy.store.maintenance import read_maintenance
from ctdbpy.store.tdb import Tdb
from ctdbpy.waiting import sleep_until
from ctdbpy.wire.maintenance import Maintenance, record_key
from ctdbpy.wire.records import RecordHeader

RECORD = Maintenance("new disk", "alice", 1)


def commit_slowly(path, is_prepared):
    with Tdb.open(path) as tdb:
        tdb.transaction_start()
        tdb.store(record_key("10.0.0.1"), bytes(RecordHeader.SIZE) + RECORD.pack())
        tdb.transaction_prepare()
        is_prepared.set()
        sleep_until(time.monotonic() + 0.2)
        tdb.transaction_commit()


def test_a_reader_waits_for_a_commit(tmp_path):
    path, context = tmp_path / "records.tdb", multiprocessing.get_context("fork")
    is_prepared = context.Event()
    writer = context.Process(target=commit_slowly, args=(path, is_prepared))
    writer.start()
    try:
        assert is_prepared.wait(10)
        assert read_maintenance(path, "10.0.0.1") == RECORD
    finally:
        writer.join()
