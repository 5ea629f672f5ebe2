# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS-Ganesha's grace period lasts until a file system without a storage driver has freed the old locks."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.stack.storage import GLUSTER_COHERENT
from tests.cluster.nfs_holders import Held, Repeated
from tests.cluster.nfs_stage import GRACE_S, LIMIT_S, NfsCluster

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

#: Much shorter than GlusterFS keeps the locks of a lost client.
SHORT_GRACE = (f"Grace_Period = {GRACE_S};", "Grace_Period = 10;")


@pytest.fixture
def nfs() -> Iterator[NfsCluster]:
    with Lab(nodes=3, clients=4) as lab, closing(NfsCluster(lab)) as nfs:
        yield nfs
        print(nfs.story())


def start_gluster(lab: Lab) -> str:
    """Start the volume "files" on a host that is no node, with default timeouts. Returns its address."""
    server = lab.address("c3")
    settings = " ".join(f"{name} {value}" for name, value in GLUSTER_COHERENT.items())
    lab.shell(
        "c3",
        f"""mkdir -p /var/log/glusterfs /run/gluster /tmp/brick
        mount -t tmpfs tmpfs /var/lib/glusterd; glusterd
        gluster --mode=script volume create files {server}:/tmp/brick/files force
        gluster --mode=script volume set files {settings}
        gluster --mode=script volume start files""",
    )
    return server


def reclaim(held: Held) -> object:
    """Wait for the notice and claim the lock. As with Linux, the first answer is final."""
    wait_until(
        "the holder is told",
        lambda: any(name == held.address_b for name, *_ in held.holder.ask("notices")),
        timeout_s=2 * LIMIT_S,
    )
    return held.holder.ask(*held.claim())


def test_a_lock_outlives_a_lock_node_whose_locks_glusterfs_keeps(nfs: NfsCluster) -> None:
    fsal = f'Name = GLUSTER; Hostname = "{start_gluster(nfs.lab)}"; Volume = "files";'
    nfs.start(SHORT_GRACE, ("Path = /cluster/share;", "Path = /;"), ("Name = VFS;", fsal))
    held = Held(nfs)
    thief = Repeated(held.thief, *held.steal())
    try:
        thief.wait_for("denied")
        held.holder.ask("forget_notices")
        nfs.lab.power_off(held.lock_node)
        thief.wait_for("grace")
        begin = len(thief.seen)
        assert reclaim(held) == "granted"
        assert "denied" not in thief.answers(begin), "the grace period has had no gap"
        thief.wait_for("denied")

        # A lock node that lives releases its sentinel lock itself.
        held.holder.ask("forget_notices")
        nfs.cluster.tool(nfs.lock_node(held.b), "stop")
        assert reclaim(held) == "granted"
    finally:
        thief.stop()
    assert "granted" not in thief.answers()
