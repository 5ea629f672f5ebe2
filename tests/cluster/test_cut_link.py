# SPDX-License-Identifier: GPL-3.0-or-later
"""One of the three links of a cluster is cut. Its ends are healthy, and both reach the third node.

The heartbeats have their default timeout, which a busy machine does not always keep.
tests/simulation/test_cut_links.py has such cases for every run.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from datetime import datetime

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from ctdbpy.wire.timeouts import link_allowance_s, pause_allowance_s
from ctdbpy.wire.tunables import Tunables
from tests.cluster.file_systems import shell
from tests.cluster.scene import LIMIT_S, Scene

pytestmark = pytest.mark.long

_ADDRESSES = [f"10.78.0.{200 + number}/24" for number in range(3)]
_DROP = """
nft add table inet wall
nft 'add chain inet wall in {{ type filter hook input priority 0; }}'
nft add rule inet wall in ip saddr {peer} {what} drop
"""


@pytest.fixture
def scene(timeouts) -> Iterator[Scene]:
    with Lab(nodes=3, clients=0) as lab:
        cluster = Cluster(
            lab,
            "ctdbpy",
            cluster_lock=False,
            fencing=True,
            public_addresses=_ADDRESSES,
            priority=True,
            tolerates_pauses=True,
            tunables=timeouts(),
        )
        cluster.configure()
        cluster.up()
        Scene(cluster).serves(*lab.nodes)
        scene = Scene(cluster)
        yield scene
        for host in lab.nodes:
            print(f"--- {host} said:\n{scene.log(host)}")


@pytest.mark.release(large=True)
@pytest.mark.parametrize(("what", "limit_s"), [("", 2.0), ("meta l4proto tcp", 20.0)], ids=["all", "tcp"])
@pytest.mark.parametrize("end", ["leader", pytest.param("follower", marks=pytest.mark.long)])
def test_two_nodes_go_on_and_the_link_is_named(
    scene: Scene, end: str, what: str, limit_s: float, timeouts
) -> None:
    lab, leader = scene.lab, scene.cluster.leader()
    stays, leaves = scene.others(leader)
    ends = sorted((leader if end == "leader" else stays, leaves))
    shell(lab, ends[0], _DROP.format(peer=lab.address(ends[1], "private"), what=what))
    cut_s = time.time()
    shell(lab, ends[1], _DROP.format(peer=lab.address(ends[0], "private"), what=what))
    # The tolerance delays the loss of the link. A node that is cut off from the leader then still has the
    # third node's lease, which takes as long as a silence to end.
    tolerance_s = timeouts().get("PauseTolerance", Tunables().pause_tolerance)
    limit_s += link_allowance_s(tolerance_s) if what else pause_allowance_s(tolerance_s)
    limit_s += pause_allowance_s(tolerance_s) if end == "leader" and not what else 0
    wait_until("two nodes go on", lambda: "recovery done" in scene.log(leader), timeout_s=LIMIT_S + limit_s)
    (done, *_) = re.findall(r"^(\S+) .*recovery done", scene.log(leader), re.MULTILINE)
    took_s = datetime.fromisoformat(done).timestamp() - cut_s
    print(f"two nodes went on after {took_s:.2f} s")

    def serves_all(*hosts: str) -> bool:
        held = "".join(shell(lab, host, "ip address") for host in hosts)
        return all(held.count(address) == 1 for address in _ADDRESSES)

    wait_until("they have all addresses", lambda: serves_all(leader, stays), timeout_s=LIMIT_S)
    assert serves_all(*lab.nodes), "the third node has none"
    scene.cluster.tool(leader, "pstore", "kept.tdb", "who", "two")
    assert scene.cluster.tool(stays, "pfetch", "kept.tdb", "who").stdout == "two\n"
    link = f"the link between node {ends[0][1:]} and node {ends[1][1:]} is down"
    for host in lab.nodes:
        wait_until(
            f"'{host}' names the link",
            lambda host=host: link in scene.lab.ctdbctl(host, "why", timeout_s=LIMIT_S).stdout,  # type: ignore[misc]
            timeout_s=LIMIT_S,
        )
    print(scene.lab.ctdbctl(leader, "why", timeout_s=LIMIT_S).stdout)
    for host in ends:
        shell(lab, host, "nft delete table inet wall")
    scene.serves(*lab.nodes)
    scene.nobody_is_fenced()
    assert took_s < limit_s
