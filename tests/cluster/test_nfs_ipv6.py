# SPDX-License-Identifier: GPL-3.0-or-later
"""NFSv3 locks of Linux clients that mount by IPv6, in a cluster whose private network has only IPv4."""

from __future__ import annotations

from contextlib import closing

import pytest

from ctdbpy.lab.bed import EXPORT, UID, Bed
from tests.cluster.linux_lockers import LinuxLockers, logs_kept, ring
from tests.cluster.nfs_failover import lock_node_of

ADDRESSES = ("fd00:78::200", "fd00:78::201")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_locks_by_ipv6_are_forwarded_and_outlive_the_lock_node():
    with (
        Bed(3, []) as bed,
        closing(LinuxLockers(bed.lab, EXPORT, ring(ADDRESSES), ["3"])) as lockers,
        logs_kept("ipv6", bed, lockers),
    ):
        for number, host in enumerate(bed.lab.nodes, 1):
            bed.lab.shell(host, f"ip address add fd00:78::{number}/64 dev pub0 nodad")
        for address in ADDRESSES:
            bed.ctl(f"ip add {address}/64")
        assert "61.nlm-forward is enabled" in bed.ctl(f"export add {EXPORT} fd00:78::/64 --owner {UID}")
        assert sum("fd00:78::20" in bed.lab.shell(host, "ip address") for host in bed.lab.nodes) == 2
        lockers.boot()
        with lockers.holding():
            assert "get no locks" not in bed.ctl("status", check=False)
            bed.lab.power_off(lock_node_of(bed.lab.shell))
