# SPDX-License-Identifier: GPL-3.0-or-later
"""The hot records of several nodes form one list."""

from __future__ import annotations

from ctdbpy.admin.commands.counters import HotRecord, merge_hot_records
from ctdbpy.api.web.graphs import moving_records


def reading(*records):
    return merge_hot_records(HotRecord("locking.tdb", *each) for each in records)


def test_a_record_is_contested_if_it_has_moved_on_any_node():
    before = reading(("aa", 5, None, 10), ("aa", 9, None, 11), ("bb", 50, None, 7))
    now = reading(("aa", 9, "/a", 21), ("aa", 5, None, 10), ("bb", 50, None, 7), ("cc", 3, None, 4))
    assert moving_records(before, now) == [HotRecord("locking.tdb", "aa", 9, "/a", 21)]
