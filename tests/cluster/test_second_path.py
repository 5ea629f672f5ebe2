# SPDX-License-Identifier: GPL-3.0-or-later
"""Links and heartbeats move to the second path, and back, without a recovery."""

from __future__ import annotations

import time

import pytest

from ctdbpy.daemon.second_path import INTERVAL_S
from ctdbpy.lab import Lab, logins
from ctdbpy.lab.bed import EXPORT, Bed
from ctdbpy.lab.clients.nfs import Nfs3Mount, NfsHost
from ctdbpy.lab.services import Cluster
from ctdbpy.net.links.path_choice import SUCCESSES
from ctdbpy.wire.tunables import Tunables

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

FAULTS = {
    "a dead switch": lambda lab: [lab.cut(host, "private", manner="silent") for host in lab.nodes],
    "a pulled cable": lambda lab: lab.cut("n1", "private"),
    "a one-way cut": lambda lab: lab.silence("n0", "n2", "private"),
}


@pytest.fixture(scope="module")
def cluster():
    with Lab(None, 3, 0) as lab:
        cluster = Cluster(
            lab,
            "ctdbpy",
            cluster_lock=False,
            cluster_file=True,
            secure=True,
            second_path=True,
            tolerates_pauses=True,
        )
        cluster.configure()
        cluster.up()
        yield cluster


def wait_for_status(cluster, text):
    for host in cluster.lab.nodes:
        cluster.lab.wait_for(host, f"ctdbctl status --check | tee /dev/stderr | grep '{text}'", timeout_s=60)


def generations(cluster):
    return {cluster.lab.shell(host, "ctdb status | grep Generation") for host in cluster.lab.nodes}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_of_the_private_network_causes_no_recovery(cluster, fault):
    lab, before = cluster.lab, generations(cluster)
    FAULTS[fault](lab)
    try:
        time.sleep(Tunables().pause_tolerance + 3)
        wait_for_status(cluster, "the second path is in use")
    finally:
        for host in lab.nodes:
            lab.mend(host)
    wait_for_status(cluster, "^OK")
    assert generations(cluster) == before


def test_what_would_keep_the_second_path_from_working_is_named_beforehand(cluster):
    lab = cluster.lab
    chain = "chain in { type filter hook input priority 0; iifname pub0 tcp dport 4379 drop; }"
    lab.run("n1", ["nft", f"table ip zones {{ {chain}; }}"], timeout_s=30)
    wait_for_status(cluster, "the second path does not reach node 1")
    lab.shell(
        "n1", "nft delete table ip zones; sysctl net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.pub0.rp_filter=1"
    )
    wait_for_status(cluster, "pub0/rp_filter=2")
    lab.shell("n1", "sysctl net.ipv4.conf.all.rp_filter=2")
    wait_for_status(cluster, "^OK")


@pytest.mark.release
def test_a_rehearsal_does_not_pass_over_the_private_network(cluster):
    lab = cluster.lab
    wait_for_status(cluster, "^OK")
    chain = "chain in { type filter hook input priority 0; iifname pub0 tcp dport 4379 drop; }"
    for host in lab.nodes:
        lab.shell(host, "seq -f 'rule flush pref %g protocol kernel' 8990 8994 | ip -batch -")
    lab.shell("n1", f"nft 'table ip zones {{ {chain}; }}'")
    wait_for_status(cluster, "the second path does not reach node 1")
    lab.shell("n1", "nft delete table ip zones; ip rule add pref 50 from 10.77.0.2 table main")
    wait_for_status(cluster, "another routing rule comes first")
    lab.shell("n1", "ip rule del pref 50")
    wait_for_status(cluster, "^OK")


def test_a_daemon_removes_its_routes_and_can_join_by_the_second_path(cluster):
    cluster.lab.cut("n2", "private")
    cluster.stop("n2")
    assert "4379" not in cluster.lab.shell("n2", "ip rule; ip route show table all")
    cluster.start("n2")
    cluster.wait_healthy()
    cluster.lab.mend("n2")


def lock_at_each_address(bed):
    for address in bed.addresses:
        with NfsHost(bed.lab, patience_s=30) as host:
            mount = Nfs3Mount(host, address, EXPORT)
            file = mount.open("locked")
            assert mount.lock(file)
            mount.unlock(file)


def test_a_new_cluster_serves_nfs_locks_without_its_private_switch():
    with Bed(3, ["nfs"]) as bed:
        bed.wait_no_grace()
        before = generations(bed.cluster)
        FAULTS["a dead switch"](bed.lab)
        wait_for_status(bed.cluster, "the second path is in use")
        lock_at_each_address(bed)
        assert generations(bed.cluster) == before


def test_the_second_path_works_although_networkd_removes_the_private_addresses():
    with Bed(3, ["nfs"], booted=True) as bed:
        lab = bed.lab

        def network(host):
            return lab.shell(
                host, "ip -4 -brief address show lo; ip route show dev priv0; ip rule | grep 4379"
            )

        # As on Debian 13. These hosts have no default route that would satisfy the filter.
        bed.on_all_nodes(lambda host: lab.shell(host, "sysctl net.ipv4.conf.all.rp_filter=2"))
        bed.wait_no_grace()
        before, networks = generations(bed.cluster), bed.on_all_nodes(network)
        for host in lab.nodes:
            lab.cut(host, "private")
        for host in lab.nodes:
            lab.wait_for(host, "! ip -4 address show priv0 | grep inet")
            lab.shell(host, "ip neighbour flush all")
        # Long enough for the traffic to return, if probes of the first path took the second.
        time.sleep(SUCCESSES * INTERVAL_S + Tunables().pause_tolerance)
        wait_for_status(bed.cluster, "the second path is in use")
        lock_at_each_address(bed)
        assert generations(bed.cluster) == before

        bed.stop_daemon("n2")
        assert lab.address("n2", "private") not in lab.shell("n2", "ip address; ip rule")
        bed.start_daemon("n2")
        bed.wait_balanced()
        bed.kill_daemon("n0")
        lab.wait_for("n0", "ctdb nodestatus all")
        bed.wait_balanced()

        before = generations(bed.cluster)
        for host in lab.nodes:
            lab.mend(host)
        lab.wait_for("n0", "ctdb nodestatus all; ! ctdbctl status | grep 'second path'")
        assert bed.on_all_nodes(network) == networks
        assert generations(bed.cluster) == before


def test_cluster_init_sets_no_second_path_that_would_not_work(tmp_path):
    with Lab(None, 3, 0) as lab:
        logins.allow_logins(lab, tmp_path)
        nodes = " ".join(f"--node {lab.address(host, 'private')}" for host in lab.nodes)
        init = f"ctdbctl cluster init --dry-run --yes --lock none {nodes} 2>&1"
        assert "second address: 10.78.0.2" in lab.shell("n0", init)
        assert "second" not in lab.shell("n0", f"{init} --no-second-path")
        for change, reason in (
            (
                "ip address change 10.78.0.2/24 dev pub0 valid_lft 999 preferred_lft 999",
                "not a fixed address",
            ),
            ("sysctl net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.pub0.rp_filter=1", "strict rp_filter"),
        ):
            lab.shell("n1", change)
            output = lab.shell("n0", init)
            assert reason in output and "second address" not in output
