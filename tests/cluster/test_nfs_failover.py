# SPDX-License-Identifier: GPL-3.0-or-later
"""Linux clients keep their NFS locks through repeated power losses, with the less usual servers.

`test_nfs_linux_clients` has NFS-Ganesha on CephFS as it is shipped.
"""

from __future__ import annotations

from contextlib import closing, contextmanager

import pytest

from ctdbpy.lab.bed import EXPORT, Bed
from ctdbpy.lab.lab import DAEMON_LOG
from ctdbpy.lab.stack import StackSpec
from tests.cluster.linux_lockers import BOTH, LinuxLockers, StolenLock
from tests.cluster.nfs_failover import (
    GANESHAS,
    HOLDER_ADDRESS,
    RIVAL_ADDRESS,
    TIMEOUT_S,
    assert_locked,
    ganesha_on_glusterfs,
    kernel_server_on_cephfs,
)
from tests.cluster.qualification import look

pytestmark = [pytest.mark.long, pytest.mark.timeout(7200)]

ROUNDS = 10
#: These shorten each failover, and save CPU time.
TUNABLES = {"PauseTolerance": 2, "MonitorInterval": 60}


@contextmanager
def held_locks(roles, versions, contested=None, export="/cluster"):
    """Yields a function that checks the locks."""

    def check():
        lockers.check()
        assert_locked(roles.shell, lockers.contested_files())

    pairs = [(HOLDER_ADDRESS, RIVAL_ADDRESS)]
    with closing(LinuxLockers(roles.lab, export, pairs, versions, contested, TIMEOUT_S)) as lockers:
        lockers.boot()
        with lockers.holding():
            yield check


def lose_power(roles, check):
    """The holder's node, which is the lock node, loses power in each round. A planned move follows."""
    check()
    for number in range(ROUNDS):
        lost = roles.lock_node()
        print(f"round {number}: {lost} loses power", flush=True)
        roles.shell(lost, f"ip address | grep -F {HOLDER_ADDRESS}/")
        roles.lab.power_off(lost)
        check()
        roles.boot(lost)
        check()
    moved = roles.lock_node()
    roles.shell(moved, "ctdb disable")
    check()
    roles.shell(moved, "ctdb enable")


def test_no_lock_is_lost_or_stolen_with_ganesha_on_glusterfs():
    with ganesha_on_glusterfs(4, TUNABLES) as roles, held_locks(roles, BOTH, ["3"]) as check:
        lose_power(roles, check)


@pytest.mark.parametrize(("release", "fs"), [(15, "cephfs"), (4, "gluster")])
def test_qualify_sees_the_locks_of_a_lost_node_become_free(release, fs):
    with Bed(StackSpec(3, GANESHAS[release], fs), ["nfs"], tunables=TUNABLES) as bed:
        (result,) = look(bed.lab, EXPORT, only=("locks.silent",), cut_off=2, nfs_export=EXPORT).results
        print(result.text)
        # No client's state moves, so there is no grace period. The lock lasts until the node is released.
        assert result.figures["NFS lock free after s"] > TUNABLES["PauseTolerance"]
        assert len(result.figures) == 4


@pytest.mark.xfail(raises=StolenLock, strict=True, reason="faults of the FSAL GLUSTER; see the known issues")
@pytest.mark.parametrize("release", [4, 6])
def test_on_glusterfs_an_nfsv4_lock_counts_on_other_nodes(release):
    with ganesha_on_glusterfs(release, TUNABLES) as roles:
        assert "FSAL GLUSTER" in roles.shell("n0", f"cat {DAEMON_LOG}")
        with held_locks(roles, ["4.2"]) as check:
            check()


def test_no_lock_is_lost_or_stolen_with_the_kernels_server():
    with kernel_server_on_cephfs(TUNABLES) as roles, held_locks(roles, ["3"], export=EXPORT) as check:
        for fault in ("systemctl restart nfs-server", "systemctl kill --kill-whom=main -s KILL ctdbpyd"):
            print(fault, flush=True)
            roles.shell(roles.lock_node(), fault)
            check()
        roles.gather()
        lose_power(roles, check)
