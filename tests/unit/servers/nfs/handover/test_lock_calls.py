# SPDX-License-Identifier: GPL-3.0-or-later
"""Which calls to the lock manager extend a grace period."""

from __future__ import annotations

import itertools
import struct

from ctdbpy.servers.nfs.handover.lock_calls import ReclaimFilter
from ctdbpy.wire.xdr import opaque, uint

HOST, OTHER_HOST = bytes([10, 0, 0, 1]), bytes([10, 0, 0, 2])
XIDS = itertools.count(1)


def lock_call(start, *, reclaim):
    """The xid, the credentials and the cookie differ in each call."""
    xid = next(XIDS)
    head = struct.pack("!6I", xid, 0, 2, 100021, 4, 2) + uint(1) + opaque(b"c" * xid) + uint(0) + opaque(b"")
    lock = opaque(b"office") + opaque(b"file") + opaque(b"owner") + struct.pack("!IQQ", 7, start, 10)
    return head + opaque(b"k" * xid) + uint(not reclaim) + uint(1) + lock + uint(reclaim) + uint(1)


def test_of_a_client_that_renews_its_locks_only_the_first_reclaim_of_each_counts():
    calls = ReclaimFilter()

    def renew(host, start):
        assert not calls.counts(host, lock_call(start, reclaim=False))
        return calls.counts(host, lock_call(start, reclaim=True))

    for host, start in ((HOST, 0), (HOST, 20), (OTHER_HOST, 0)):
        assert [renew(host, start) for _ in range(3)] == [True, False, False]


def test_all_reclaims_of_a_client_that_starts_over_count():
    calls = ReclaimFilter()
    assert all(calls.counts(HOST, lock_call(start, reclaim=True)) for start in (0, 20, 0, 20, 40))
