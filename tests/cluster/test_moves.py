# SPDX-License-Identifier: GPL-3.0-or-later
"""Public addresses of real daemons move only to something better."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from ctdbpy.client.connection import Connection
from ctdbpy.diagnosis.checks.findings import Cause
from ctdbpy.diagnosis.health.snapshot import collect
from ctdbpy.diagnosis.health.verdict import evaluate
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import CheckResult

ADDRESSES = [f"10.78.0.{number}" for number in range(200, 206)]
LIMIT_S = 120

_SCRIPT = """#!/bin/sh
if [ "$1" = monitor ] && { [ -e /cluster/broken ] || [ -e /tmp/broken ]; }; then
    echo "the service does not answer"
    exit 1
fi
"""


class Nodes:
    """Three nodes with two addresses each, and a service that fails while a file exists."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        addresses = [f"{address}/24" for address in ADDRESSES]
        self.cluster = Cluster(lab, "ctdbpy", public_addresses=addresses, cluster_lock=False, patient=True)

    def begin(self) -> None:
        self.cluster.configure()
        for host in self.lab.nodes:
            script = self.lab.path(host, "/etc/ctdb/events/legacy/50.service.script")
            script.parent.mkdir(parents=True, exist_ok=True)
            script.write_text(_SCRIPT)
            script.chmod(0o755)
            self.cluster.start(host)
        self.cluster.wait_healthy()
        wait_until("addresses are spread", lambda: self.counts() == [2, 2, 2], timeout_s=LIMIT_S)

    def connect(self, host: str) -> Connection:
        return Connection(self.lab.path(host, "/run/ctdb/ctdbd.socket"), timeout_s=LIMIT_S)

    def check(self, host: str) -> CheckResult:
        """Let one node run `monitor` before the others do."""
        with self.connect(host) as connection:
            return CheckResult(connection.ask(Control.CHECK_HEALTH))

    def causes(self) -> set[Cause]:
        with self.connect("n0") as connection:
            return {finding.cause for finding in evaluate(collect(connection)).findings}

    def places(self) -> list[set[str]]:
        return [self.cluster.hosted(host) for host in self.lab.nodes]

    def counts(self) -> list[int]:
        return [len(each) for each in self.places()]

    def released(self) -> list[list[str]]:
        """For each node, the addresses that its log says it has released, after a whole takeover run."""
        self.cluster.tool("n0", "ipreallocate")
        logs = [self.cluster.log(host).read_text() for host in self.lab.nodes]
        return [re.findall(r"releases (\S+)/24", log) for log in logs]


@pytest.fixture
def nodes() -> Iterator[Nodes]:
    with Lab(nodes=3) as lab:
        nodes = Nodes(lab)
        nodes.begin()
        yield nodes


@pytest.mark.ci
def test_a_shared_fault_moves_nothing_and_the_fault_of_one_node_only_its_addresses(nodes: Nodes) -> None:
    places, released = nodes.places(), nodes.released()
    nodes.lab.shell("n0", "touch /cluster/broken")
    assert nodes.check("n1") is CheckResult.BAD
    wait_until("status reports the fault", lambda: Cause.NO_HEALTHY_NODE in nodes.causes(), timeout_s=LIMIT_S)
    assert (nodes.released(), nodes.places()) == (released, places)
    nodes.lab.shell("n0", "rm /cluster/broken")
    nodes.check("n2")
    nodes.cluster.wait_healthy()
    assert (nodes.released(), nodes.places()) == (released, places)

    nodes.lab.shell("n1", "touch /tmp/broken")
    nodes.check("n1")
    wait_until("n1 has no address", lambda: not nodes.cluster.hosted("n1"), timeout_s=LIMIT_S)
    nodes.lab.shell("n1", "rm /tmp/broken")
    nodes.check("n1")
    wait_until("n1 has its addresses again", lambda: nodes.places() == places, timeout_s=LIMIT_S)
    since = [now[len(before) :] for now, before in zip(nodes.released(), released, strict=True)]
    assert set().union(*since) == places[1]


@pytest.mark.long
def test_a_leader_that_returns_gets_its_own_addresses_from_the_next_leader(nodes: Nodes) -> None:
    places, released = nodes.places(), nodes.released()
    leader = nodes.cluster.leader("n0")
    own = nodes.cluster.hosted(leader)
    nodes.cluster.kill(leader)
    wait_until(
        "the others have all addresses", lambda: sorted(nodes.counts()) == [0, 3, 3], timeout_s=LIMIT_S
    )
    nodes.cluster.start(leader)
    wait_until("it has its addresses again", lambda: nodes.places() == places, timeout_s=LIMIT_S)
    since = [now[len(before) :] for now, before in zip(nodes.released(), released, strict=True)]
    assert set().union(*since) == own


@pytest.mark.long
def test_an_address_that_cannot_be_put_back_moves_with_a_warning_and_returns_by_itself() -> None:
    addresses = ["fd00:78::200", "fd00:78::201"]
    with Lab(nodes=2, clients=0) as lab:
        cluster = Cluster(lab, "ctdbpy", public_addresses=[f"{each}/64" for each in addresses], patient=True)
        cluster.configure()
        cluster.up()

        def wait_for(counts: list[int], warning: str) -> None:
            def is_so() -> bool:
                found = [lab.shell(host, "ip -6 address").count("fd00:78::20") for host in lab.nodes]
                with Nodes(lab).connect("n0") as connection:
                    texts = "".join(each.text for each in evaluate(collect(connection)).findings)
                return found == counts and (warning in texts if warning else "cannot serve" not in texts)

            wait_until(f"the nodes have {counts} addresses", is_so, timeout_s=LIMIT_S, pause_s=0.5)

        wait_for([1, 1], "")
        lab.shell("n1", "echo 1 >/proc/sys/net/ipv6/conf/pub0/disable_ipv6")
        wait_for([2, 0], "Permission denied")
        lab.shell("n1", "echo 0 >/proc/sys/net/ipv6/conf/pub0/disable_ipv6")
        wait_for([1, 1], "")
