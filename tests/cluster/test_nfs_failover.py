# SPDX-License-Identifier: GPL-3.0-or-later
"""Linux clients keep their NFS locks through power losses on real cluster file systems, against a rival."""

from __future__ import annotations

from contextlib import closing

import pytest

from tests.cluster.nfs_failover import HOLDER_ADDRESS, Clients, StolenLock, ganesha_nas, kernel_nas
from tests.cluster.test_qualify_real import look

pytestmark = [pytest.mark.long, pytest.mark.timeout(7200)]

ROUNDS = 10
BOTH = ("3", "4.2")
TUNABLES = {"PauseTolerance": 2, "MonitorInterval": 60}


def lose_power(nas, clients, rounds):
    """The holder's node, which is the lock node, loses power in each round. A planned move follows."""
    clients.check()
    for number in range(rounds):
        lost = nas.lock_node()
        print(f"round {number}: {lost} loses power", flush=True)
        nas.shell(lost, f"ip address | grep -F {HOLDER_ADDRESS}/")
        nas.lab.power_off(lost)
        clients.check()
        nas.boot(lost)
        clients.check()
    moved = nas.lock_node()
    nas.shell(moved, "ctdb disable")
    clients.check()
    nas.shell(moved, "ctdb enable")


@pytest.mark.parametrize(
    ("release", "fs", "contested", "rounds"),
    [
        pytest.param(15, "cephfs", BOTH, 1, marks=pytest.mark.release(large=True)),
        (15, "cephfs", BOTH, ROUNDS),
        (4, "gluster", ["3"], ROUNDS),
    ],
)
def test_no_lock_is_lost_or_stolen_with_ganesha(release, fs, contested, rounds):
    with ganesha_nas(release, fs, TUNABLES) as nas, closing(Clients(nas, BOTH, contested)) as clients:
        lose_power(nas, clients, rounds)
        # `qualify` sees the same cluster recover.
        (result,) = look(
            nas.lab, "/cluster", only=("locks.silent",), cut_off=2, nfs_export="/cluster"
        ).results
        print(result.text)
        assert result.figures["free after s"] < result.figures["NFS lock free after s"], "a grace period"
        assert len(result.figures) == 4


@pytest.mark.xfail(
    raises=StolenLock, strict=True, reason="faults of the FSAL GLUSTER; see docs/how-to/nfs.md"
)
@pytest.mark.parametrize("release", [4, 6])
def test_on_glusterfs_an_nfsv4_lock_counts_on_other_nodes(release):
    with ganesha_nas(release, "gluster", TUNABLES) as nas, closing(Clients(nas, ["4.2"])) as clients:
        assert "FSAL GLUSTER" in nas.cluster.log("n0").read_text()
        clients.check()


def test_no_lock_is_lost_or_stolen_with_the_kernels_server():
    with kernel_nas() as nas, closing(Clients(nas, ("3",))) as clients:
        lose_power(nas, clients, ROUNDS)
