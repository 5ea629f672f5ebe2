# SPDX-License-Identifier: GPL-3.0-or-later
"""A program holds a record of one database and needs a record of another while the cluster recovers.

smbd does that in every open since Samba 4.18. No smbd runs here.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster

#: Shorter than RecoverTimeout, so that no test passes because a recovery has timed out.
LIMIT_S = 20.0
_PROGRAM = str(Path(__file__).with_name("nesting_program.py"))


class Holder:
    """A running `nesting_program`, which holds its first record."""

    def __init__(self, cluster: Cluster, host: str, need: str = "record") -> None:
        lab = cluster.lab
        self._go, self._output = lab.path(host, "/tmp/go"), lab.path(host, "/tmp/nesting")
        self._go.unlink(missing_ok=True)
        self._output.unlink(missing_ok=True)
        lab.spawn(host, [sys.executable, _PROGRAM, need, "/tmp/go"], self._output)
        self.pid = self._wait_for("holds")

    def go_on(self) -> None:
        self._go.touch()

    def finish(self) -> int:
        """Let it take the second record. Returns how often that has been changed."""
        self.go_on()
        return self._wait_for("done")

    def _wait_for(self, word: str) -> int:
        def said() -> list[str]:
            return re.findall(rf"^{word} (\d+)\n", self._output.read_text(), re.MULTILINE)

        wait_until(f"the program says '{word}'", lambda: bool(said()), timeout_s=LIMIT_S)
        return int(said()[0])


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Lab(nodes=3, clients=0) as lab:
        cluster = Cluster(lab, "ctdbpy", patient=True)
        cluster.configure()
        cluster.up()
        yield cluster
        for host in lab.nodes:
            print(f"--- {host} said:\n{cluster.log_end(host, 40)}")


def roles(cluster: Cluster) -> list[str]:
    """The hosts, the leader first."""
    leader = cluster.leader("n0")
    return [leader, *(host for host in cluster.lab.nodes if host != leader)]


def wait_recovering(cluster: Cluster, host: str) -> None:
    def recovers() -> bool:
        return "RECOVERY" in cluster.tool(host, "status", check=False).stdout

    wait_until(f"'{host}' is in recovery mode", recovers, timeout_s=LIMIT_S)


def begin_recovery(cluster: Cluster, host: str) -> None:
    cluster.lab.spawn(host, ["ctdb", "recover"], cluster.lab.path(host, "/tmp/recover"))
    wait_recovering(cluster, host)


def test_a_recovery_gives_the_program_its_second_record(cluster: Cluster) -> None:
    hosts = roles(cluster)
    assert Holder(cluster, hosts[-1]).finish() == 1
    for count, host in enumerate(hosts, 2):
        holder = Holder(cluster, host)
        begin_recovery(cluster, host)
        assert holder.finish() == count
        cluster.wait_healthy()

    holder = Holder(cluster, hosts[1], "new-database")
    begin_recovery(cluster, hosts[1])
    assert holder.finish() == 1
    cluster.wait_healthy()


@pytest.mark.long
@pytest.mark.parametrize("lost", ["leader", "follower"])
def test_the_program_goes_on_when_the_owner_of_its_second_record_loses_power(
    cluster: Cluster, lost: str
) -> None:
    leader, follower, host = roles(cluster)
    owner, other = (leader, follower) if lost == "leader" else (follower, leader)
    assert Holder(cluster, other).finish() == 1
    assert Holder(cluster, owner).finish() == 2
    holder, daemon = Holder(cluster, host), cluster.pid(host)
    cluster.lab.power_off(owner)
    # The second change may be lost with its node.
    assert holder.finish() in (2, 3)
    cluster.wait_healthy([other, host])
    assert cluster.pid(host) == daemon


@pytest.mark.long
@pytest.mark.parametrize("place", [0, 1], ids=["leader", "follower"])
def test_a_program_that_never_lets_go_is_named_and_the_other_nodes_go_on(
    cluster: Cluster, place: int
) -> None:
    hosts = roles(cluster)
    for each in hosts:
        cluster.tool(each, "setvar", "RecoverTimeout", "6")
    host = hosts.pop(place)
    holder = Holder(cluster, host)
    begin_recovery(cluster, host)
    process = rf"process {holder.pid} \(python[\d.]*\)"
    cluster.wait_logged(
        host, rf"cannot freeze 'outer.tdb': a record is locked by {process}", timeout_s=LIMIT_S
    )
    status = ["ctdbctl", "status"]
    assert re.search(process, cluster.lab.run(host, status, timeout_s=LIMIT_S, check=False).stdout)
    cluster.wait_logged(host, rf"killed {process}: .* this node is banned", timeout_s=LIMIT_S)
    assert Holder(cluster, hosts[0]).finish() == 1
    cluster.tool(host, "unban")
    cluster.wait_healthy()
