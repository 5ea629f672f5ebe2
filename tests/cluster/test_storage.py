# SPDX-License-Identifier: GPL-3.0-or-later
"""CephFS and GlusterFS release a lost node when the cluster tells them, and lose no data by that.

The file systems' own timeouts are longer than any test here, so only the storage driver can free a lock.
"""

from __future__ import annotations

import pytest

from ctdbpy.admin.qualify.remedies import remedy
from ctdbpy.lab.stack import Stack, StackSpec
from tests.cluster.storage_writers import (
    LIMIT_S,
    NO_TIMEOUTS,
    keep_writing,
    releases,
    stack_with_driver,
    take_over,
)

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]


@pytest.mark.parametrize("fs", [pytest.param("cephfs", marks=pytest.mark.release(large=True)), "gluster"])
def test_a_node_is_released_when_it_loses_power_but_not_when_its_daemon_ends(fs):
    with stack_with_driver(fs) as stack:
        lab, cluster = stack.lab, stack.cluster
        cluster.stop("n2")
        cluster.tool("n0", "recover")
        cluster.start("n2")
        cluster.wait_healthy()
        assert not releases(stack)

        leader = cluster.leader("n0")
        heir = next(host for host in lab.nodes if host != leader)
        keep_writing(lab, leader, "/cluster/file")
        lab.power_off(leader)
        take_over(lab, heir, "/cluster/file")
        stack.boot(leader)
        stack.wait_serving()
        assert releases(stack)
        assert lab.shell(leader, "cat /cluster/file") == "new"


def test_with_the_advised_settings_bricks_on_other_hosts_free_a_dead_nodes_locks():
    with Stack(StackSpec(3, "4.22", "gluster-servers"), "ctdbpy", storage_driver=True) as stack:
        lab = stack.lab
        advised = remedy(["fuse.glusterfs"], "locks.silent").partition("otherwise: ")[2]
        lab.shell("fs0", NO_TIMEOUTS["gluster"])
        lab.shell("fs0", advised.replace("VOLUME", "nas"))
        lab.wait_for("n0", "ctdbctl status --check")
        # The settings hold for new connections.
        lab.shell("n2", "mkdir /run/new; mount -t glusterfs fs0:/nas /run/new")
        keep_writing(lab, "n2", "/run/new/file")
        lab.power_off("n2")
        take_over(lab, "n0", "/cluster/file")
        assert lab.shell("n1", "cat /cluster/file") == "new"


def test_on_cephfs_a_thawed_node_never_writes_over_newer_data_and_serves_only_with_a_new_mount():
    with stack_with_driver("cephfs") as stack:
        lab, cluster = stack.lab, stack.cluster
        for number in range(20):
            paused, heir, path = lab.nodes[number % 3], lab.nodes[(number + 1) % 3], f"/cluster/{number}"
            writer = keep_writing(lab, paused, path)
            lab.freeze(paused)
            take_over(lab, heir, path)
            lab.wait_for(heir, "ctdb status | grep -x Size:2")
            lab.thaw(paused)
            assert writer.wait(timeout_s=LIMIT_S) == 1, "its write is refused"
            lab.wait_for(paused, f"ctdb unban; ctdb nodestatus all; cat {path}")
            # The new mount has nothing cached.
            assert lab.shell(paused, f"cat {path}") == "new"
        cluster.wait_healthy()


def test_on_glusterfs_a_node_that_lives_and_writes_causes_no_split_brain():
    with stack_with_driver("gluster") as stack:
        lab = stack.lab
        for number in range(6):
            lost, heir = lab.nodes[number % 3], lab.nodes[(number + 1) % 3]
            writer = keep_writing(lab, lost, "/cluster/file")
            if number % 2:
                lab.freeze(lost)
            else:
                lab.cut(lost, "private", manner="silent")
            take_over(lab, heir, "/cluster/file")
            (lab.thaw if number % 2 else lab.mend)(lost)
            lab.wait_for(lost, "ctdb unban; ctdb nodestatus all")
            lab.path(lost, "/run/stop").touch()
            writer.wait(timeout_s=LIMIT_S)
            stack.storage.wait_healthy()
            assert len({lab.shell(host, "cat /var/local/brick/file") for host in lab.nodes}) == 1
        lab.shell("n0", "gluster --mode=script volume set nas cluster.quorum-type none")
        lab.wait_for("n0", "ctdbctl status | grep 'risks a split brain'")
