# SPDX-License-Identifier: GPL-3.0-or-later
"""While an unused share hangs on all nodes, one node's addresses fail over as usual."""

from __future__ import annotations

from contextlib import closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.everyday import storage
from ctdbpy.lab.everyday.scene import SUSPECTED_S, Scene

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(900)]
LIMIT_S = 90


@pytest.fixture
def scene():
    with Bed(3, ["smb"]) as bed, Scene(bed, "n1") as scene:
        place = storage.add_archive(scene)
        before = bed.holders()
        scene.undo_by("pkill -CONT --full '^bindfs'", scene.nodes)
        scene.run_everywhere(f"pkill -STOP --full '^bindfs .*{place}'")
        scene.wait(SUSPECTED_S)
        assert bed.holders() == before
        yield scene


def wait_for_failover(scene, address):
    wait_until("the address moves", lambda: scene.bed.host_of(address) not in (None, "n1"), timeout_s=LIMIT_S)
    with closing(scene.connect(address)):
        assert "waits for" not in scene.bed.ctl(f"why {address}")


def test_a_pulled_cable_fails_over(scene):
    (address,) = scene.bed.holders()["n1"]
    with scene.cut("n1", "public", "pulled"):
        wait_for_failover(scene, address)


@pytest.mark.long
def test_a_stopped_smbd_fails_over(scene):
    (address,) = scene.bed.holders()["n1"]
    scene.run("kill $(cat /run/samba/smbd.pid)")
    wait_for_failover(scene, address)


@pytest.mark.long
def test_a_node_that_alone_lacks_another_share_fails_over(scene):
    (address,) = scene.bed.holders()["n1"]
    scene.run("umount --lazy /cluster")
    wait_for_failover(scene, address)
