# SPDX-License-Identifier: GPL-3.0-or-later
"""With real Samba: a survivor keeps the records of its open files through each kind of recovery."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER, Cluster, Samba
from ctdbpy.wire.controls import Control
from tests.cluster.history import problems
from tests.cluster.run import Run
from tests.releases import RELEASE_0_4, build_release, copy_package

LIMIT_S = 60


def recoveries(cluster, host):
    with cluster.connect(host) as connection:
        return connection.ask(Control.STATISTICS).num_recoveries


def open_file(line):
    return line.call(smb.create(os.urandom(8).hex(), smb.READ_AND_WRITE, smb.CREATE_NEW, leased=True)).handle


@pytest.mark.release
def test_closing_an_own_file_needs_no_other_node_after_a_drain_a_join_and_a_loss():
    # With five nodes, the survivor has a majority without the lost node and the paused leader.
    with Lab(nodes=5, disk="directory") as lab, lab.network("c0"), ExitStack() as cleanup:
        cluster, samba = Cluster(lab, "ctdbpy", tolerates_pauses=True, cluster_lock=False), Samba(lab)
        cluster.configure()
        samba.configure()
        cluster.up()
        samba.add_user(USER, PASSWORD)
        leader = cluster.leader()
        survivor, other, *_ = (host for host in lab.nodes if host != leader)
        samba.start(survivor)
        line = cleanup.enter_context(
            closing(smb.SmbConnection(lab.address(survivor), "share", USER, PASSWORD))
        )
        handles = [open_file(line) for _ in range(30)]
        for event in (
            lambda: lab.shell(other, "ctdbctl node drain --yes", timeout_s=LIMIT_S),
            lambda: lab.shell(other, "ctdbctl node resume", timeout_s=LIMIT_S),
            lambda: lab.power_off(other),
        ):
            expected = recoveries(cluster, survivor) + 1
            event()
            wait_until(
                "one recovery", lambda n=expected: recoveries(cluster, survivor) == n, timeout_s=LIMIT_S
            )
            with ThreadPoolExecutor(1) as pool:
                lab.freeze(leader)
                closes = [pool.submit(line.call, smb.close(handles.pop())) for _ in range(10)]
                waiting = wait(closes, 6).not_done
                lab.thaw(leader)
            assert not waiting
            assert all(each.exception() is None for each in closes)
        assert "full rebuild of" not in cluster.log(leader).read_text()


@pytest.mark.long
@pytest.mark.parametrize("cause", ["RecoverFullRebuild", "older release"])
def test_full_rebuilds_lose_nothing_while_each_node_is_drained(cause):
    with Lab(nodes=3, clients=0) as lab:
        tunables = {cause: 1} if cause == "RecoverFullRebuild" else {}
        cluster = Cluster(lab, "ctdbpy", patient=True, tunables=tunables)
        cluster.configure()
        if not tunables:
            copy_package(build_release(RELEASE_0_4), lab.path("n0", "/cluster/older"))
            cluster.install("n1", "/cluster/older")
        cluster.up()
        run = Run(cluster, "kept.tdb", keys=50)
        for host in lab.nodes:
            run.start(host, 300)
            run.wait(timeout_s=LIMIT_S)
            lab.shell(host, "ctdbctl node drain --yes && ctdbctl node resume", timeout_s=LIMIT_S)
            cluster.wait_healthy()
        logs = "".join(cluster.log(host).read_text() for host in lab.nodes)
        assert cause in logs
        assert "directory rebuild of" not in logs
        # While the older node is off, the others rebuild directories. Then it returns.
        cluster.stop("n1")
        lab.shell("n2", "ctdbctl node drain --yes && ctdbctl node resume", timeout_s=LIMIT_S)
        cluster.start("n1")
        cluster.wait_healthy()
        assert list(problems(run.changes(), run.finals())) == []
