# SPDX-License-Identifier: GPL-3.0-or-later
"""With PauseTolerance, pauses of hosts and gaps of the private network cost no SMB client its session."""

from __future__ import annotations

import select
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager

import pytest

from benchmarks.views import Pipe
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import PASSWORD, USER, Cluster, Samba

pytestmark = pytest.mark.timeout(900)

LIMIT_S = 90.0
#: Words of the log that a tolerated pause must not cause.
_HARM = ("recovery begins", "election", "suspended", "banned", "fenced", "is blocked", "is silent")


class Stage:
    """Nodes with fencing and smbd, and a client with a session on each of them."""

    def __init__(self, lab: Lab, cluster: Cluster, client: Pipe, addresses: Sequence[str]) -> None:
        self._lab, self._cluster, self._client, self._addresses = lab, cluster, client, addresses

    def endure(self, trouble: str, seconds: float) -> None:
        """Cause a trouble. All sessions have to go on, and no daemon may have reacted."""
        lab = self._lab
        leader = self._cluster.leader("n0")
        member = next(host for host in lab.nodes if host != leader)
        hosts = {"member": [member], "leader": [leader]}.get(trouble, lab.nodes)
        self.await_clients()
        known = [len(log) for log in self._logs()]
        until_s = time.monotonic() + seconds
        for host in hosts:
            lab.cut(host, "private", manner="silent") if trouble == "switch" else lab.freeze(host)
        time.sleep(max(0.0, until_s - time.monotonic()))
        for host in hosts:
            lab.mend(host) if trouble == "switch" else lab.thaw(host)
        print(f"{trouble}, {seconds} s: all clients went on {self.await_clients():.1f} s after its end")
        lines = (line for log, old in zip(self._logs(), known, strict=True) for line in log[old:])
        assert [line for line in lines if any(word in line for word in _HARM)] == [], trouble

    def await_clients(self) -> float:
        """Wait until each session has begun and ended a round. Returns how long that took."""
        since_s, waiting = time.monotonic(), set(self._addresses)
        while waiting:
            assert select.select([self._client], [], [], LIMIT_S)[0], f"{waiting} hang"
            lines = [line.split() for line in self._client.read()]
            assert not self._client.has_ended, self._client.log.read_text()
            waiting -= {address for address, began_s in lines if float(began_s) > since_s}
        return time.monotonic() - since_s

    def _logs(self) -> list[list[str]]:
        return [self._cluster.log(host).read_text().splitlines() for host in self._lab.nodes]


@contextmanager
def staged(nodes: int, tolerance_s: int) -> Iterator[Stage]:
    """Two nodes have the lock as their quorum, more a majority. They get the tolerance while they run."""
    addresses = [f"10.78.0.{200 + number}" for number in range(nodes)]
    with Lab(nodes=nodes, clients=1) as lab:
        public = [f"{each}/24" for each in addresses]
        # The daemons begin with a small tolerance, so that a busy machine fences no node.
        tunables = {"PauseTolerance": 1}
        cluster = Cluster(
            lab, "ctdbpy", public_addresses=public, tunables=tunables, fencing=True, priority=True
        )
        samba = Samba(lab)
        cluster.configure()
        samba.configure()
        cluster.up()
        for host in lab.nodes:
            lab.run(
                host, ["ctdbctl", "tunable", "set", "PauseTolerance", str(tolerance_s)], timeout_s=LIMIT_S
            )
        samba.add_user(USER, PASSWORD)
        for host in lab.nodes:
            samba.start(host)

        def is_spread() -> bool:
            shown = (lab.run(host, ["ip", "-o", "addr"], timeout_s=LIMIT_S).stdout for host in lab.nodes)
            return all(sum(each in text for each in public) == 1 for text in shown)

        wait_until("each node has an address", is_spread, timeout_s=LIMIT_S)
        argv = ["-m", "tests.cluster.pause_client", *addresses]
        with closing(Pipe(lab, "c0", argv, "client.log")) as client:
            yield Stage(lab, cluster, client, addresses)


def test_a_paused_leader_and_a_silent_switch_cost_no_session() -> None:
    with staged(2, 10) as stage:
        stage.endure("leader", 7)
        stage.endure("switch", 7)


@pytest.mark.long
@pytest.mark.parametrize("nodes", [2, 3])
def test_no_pause_of_seven_seconds_costs_a_session(nodes: int) -> None:
    with staged(nodes, 10) as stage:
        for trouble in ("member", "leader", "all nodes", "switch"):
            stage.endure(trouble, 7)


@pytest.mark.long
def test_links_and_lock_outlast_their_own_timeouts() -> None:
    with staged(2, 20) as stage:
        for trouble in ("switch", "leader", "all nodes"):
            stage.endure(trouble, 18)
