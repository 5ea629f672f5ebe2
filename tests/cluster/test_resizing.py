# SPDX-License-Identifier: GPL-3.0-or-later
"""A cluster grows from two nodes to three and shrinks again. At any time exactly one side of it serves.

The quorum of two nodes is the cluster lock, and that of three is their majority. So all nodes have to change
the quorum together.
"""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster

#: Far longer than any step here takes on a loaded machine.
LIMIT_S = 60.0
ADDRESSES = ("10.78.0.200", "10.78.0.201", "10.78.0.202")


class Stand:
    """Three machines. The first two are a cluster with a lock."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.cluster = Cluster(
            lab, "ctdbpy", public_addresses=[f"{each}/24" for each in ADDRESSES], priority=True
        )
        self.cluster.configure()
        self.lines = [lab.address(host, "private") for host in lab.nodes]
        self.write(self.lines[:2])
        for host in ("n0", "n1"):
            self.cluster.start(host)
        self.cluster.wait_healthy(["n0", "n1"])

    def write(self, lines: list[str]) -> None:
        """Give every machine this nodes file."""
        for host in self.lab.nodes:
            self.lab.path(host, "/etc/ctdb/nodes").write_text("".join(f"{line}\n" for line in lines))

    def grow(self) -> None:
        """Add the third node."""
        self.write(self.lines)
        self.cluster.start("n2")
        self.cluster.tool("n0", "reloadnodes")
        self.cluster.wait_healthy()

    def serving(self) -> set[str]:
        """Machines that answer for a public address, or on which records can be changed."""
        return {host for host in self.lab.nodes if self.cluster.hosted(host) or self.changes_records(host)}

    def changes_records(self, host: str) -> bool:
        return "Recovery mode:NORMAL" in self.cluster.tool(host, "status", check=False).stdout

    def quorum(self, host: str) -> str:
        """A node's quorum, as one word."""
        said = self.lab.ctdbctl(host, "--json", "status", check=True, timeout_s=LIMIT_S).stdout
        answer = json.loads(said)["quorum"]
        return "" if answer is None or answer["changes_to"] else str(answer["quorum"])

    def wait_quorum(self, quorum: str, hosts: list[str]) -> None:
        wait_until(
            f"{hosts} go by {quorum}",
            lambda: {self.quorum(host) for host in hosts} == {quorum},
            timeout_s=LIMIT_S,
        )


@pytest.fixture
def stand() -> Iterator[Stand]:
    with Lab(nodes=3, clients=0) as lab:
        yield Stand(lab)


@pytest.mark.long
def test_after_growth_to_three_nodes_one_side_of_a_cut_serves(stand: Stand) -> None:
    stand.grow()
    leader = stand.cluster.leader()
    others = {host for host in stand.lab.nodes if host != leader}
    stand.lab.cut(leader, "private")
    try:
        wait_until("the others go on", lambda: stand.serving() == others, timeout_s=LIMIT_S)
        held = [address for host in stand.lab.nodes for address in stand.cluster.hosted(host)]
        assert sorted(held) == list(ADDRESSES)
    finally:
        stand.lab.mend(leader)
    stand.cluster.wait_healthy()
    stand.wait_quorum("majority", stand.lab.nodes)


@pytest.mark.release
def test_after_shrinking_to_two_nodes_one_node_survives_the_other(stand: Stand) -> None:
    stand.grow()
    stand.wait_quorum("majority", stand.lab.nodes)
    stand.cluster.stop("n2")
    stand.write([*stand.lines[:2], f"#{stand.lines[2]}"])
    stand.cluster.tool("n0", "reloadnodes")
    stand.cluster.wait_healthy(["n0", "n1"])
    stand.wait_quorum("lock", ["n0", "n1"])
    victim = stand.cluster.leader()
    stand.cluster.kill(victim)
    (survivor,) = {"n0", "n1"} - {victim}
    wait_until(
        "the survivor serves all addresses",
        lambda: stand.changes_records(survivor) and sorted(stand.cluster.hosted(survivor)) == list(ADDRESSES),
        timeout_s=LIMIT_S,
    )
