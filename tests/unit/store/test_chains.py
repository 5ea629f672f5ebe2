# SPDX-License-Identifier: GPL-3.0-or-later
"""The table of chains, as it is read from files that libtdb has written."""

from __future__ import annotations

import os

import pytest

from ctdbpy.store import bulk
from ctdbpy.store.chains import are_empty, chain_starts
from ctdbpy.store.merge import MergeTable
from ctdbpy.store.tdb import Tdb


@pytest.mark.parametrize("count", [0, 1, 300, 10_000])
def test_no_record_is_in_a_chain_that_counts_as_empty(tdb: Tdb, count: int) -> None:
    for number in range(count):
        tdb.store(b"%d" % number, bytes(30))
    starts = chain_starts(tdb)
    assert starts is not None
    assert are_empty(starts) is (count == 0)
    assert sum(map(bool, memoryview(starts).cast("I"))) <= count
    walk = bulk.pull(tdb, db_id=1)
    walk.skip_empty(starts)
    assert list(walk) == list(bulk.pull(tdb, db_id=1))
    assert MergeTable(1, True, tdb.hash_size).add_local(tdb, 0, starts) == walk.count == count


@pytest.mark.parametrize("offset", [32, 36, 60, 64], ids=["version", "chains", "features", "mutexes"])
def test_a_file_with_an_unknown_header_is_left_to_libtdb(tdb: Tdb, offset: int) -> None:
    os.pwrite(tdb.fileno(), b"\x06", offset)
    assert chain_starts(tdb) is None
    assert not are_empty(None)
