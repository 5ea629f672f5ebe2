# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS-Ganesha's grace period lasts until a file system without a storage driver has freed the old locks."""

from __future__ import annotations

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.stack import StackSpec
from tests.cluster.handover import lock_node
from tests.cluster.nfs_holders import Held, Repeated
from tests.cluster.nfs_stage import LIMIT_S, add_open_export

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]


@pytest.fixture
def bed():
    """The shipped grace period is much shorter than GlusterFS keeps the locks of a lost client."""
    spec = StackSpec(3, "4.17", "gluster-servers")
    with Bed(spec, [], clients=3, init_options=["--storage-driver", "none"]) as bed:
        add_open_export(bed)
        yield bed


@pytest.fixture
def held(bed):
    with Held(bed) as held:
        yield held


def reclaim(held: Held) -> object:
    """Wait for the notice and claim the lock. As with Linux, the first answer is final."""
    wait_until(
        "the holder is told",
        lambda: any(name == held.address_b for name, *_ in held.holder.ask("notices")),
        timeout_s=2 * LIMIT_S,
    )
    return held.holder.ask(*held.claim())


def test_a_lock_outlives_a_lock_node_whose_locks_glusterfs_keeps(bed: Bed, held: Held) -> None:
    thief = Repeated(held.thief, *held.steal())
    try:
        thief.wait_for("denied")
        held.holder.ask("forget_notices")
        bed.lab.power_off(held.lock_node)
        thief.wait_for("grace")
        begin = len(thief.seen)
        assert reclaim(held) == "granted"
        assert "denied" not in thief.answers(begin), "the grace period has had no gap"
        thief.wait_for("denied")

        # A lock node that lives releases its sentinel lock itself.
        held.holder.ask("forget_notices")
        bed.cluster.tool(lock_node(bed, held.b), "stop")
        assert reclaim(held) == "granted"
    finally:
        thief.stop()
    assert "granted" not in thief.answers()
