# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster lock of real daemons: its holder leads, and after each loss there is one cluster again."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster

#: Far longer than any step here takes on a loaded machine.
LIMIT_S = 60.0
UNKNOWN = "UNKNOWN"


class Stand:
    """A lab with our daemon on all nodes, and with the lock on the file system that they share."""

    def __init__(self, nodes: int) -> None:
        self.lab = Lab(nodes=nodes, clients=0)
        self.cluster = Cluster(self.lab, "ctdbpy", log_level="INFO", priority=True)
        self.directory = Path()

    def begin(self) -> None:
        self.lab.up()
        self.cluster.configure()
        self.directory = self.lab.path("n0", "/cluster/.ctdb")
        self.cluster.up()

    def holders(self) -> list[str]:
        """Nodes that hold the lock on the present file.

        Each host is asked, because it lists only its own processes' locks.
        """
        try:
            inode = (self.directory / "lock").stat().st_ino
        except FileNotFoundError:
            return []
        return [host for host in self.lab.nodes if self._holds(host, inode)]

    def _holds(self, host: str, inode: int) -> bool:
        locks = self.lab.run(host, ["cat", "/proc/locks"], timeout_s=LIMIT_S, check=False).stdout
        return bool(re.search(rf"WRITE (?!0 )\d+ \S+:{inode} 0 0$", locks, re.MULTILINE))

    def leader(self, host: str) -> str:
        """The leader according to the `ctdb` tool on a node."""
        said = self.cluster.tool(host, "leader", check=False).stdout.strip()
        return f"n{said}" if said.isdecimal() else said

    def wait_leader(self, host: str, leader: str) -> None:
        what = f"'{host}' says that the leader is {leader}"
        wait_until(what, lambda: self.leader(host) == leader, timeout_s=LIMIT_S)

    def wait_status(self, host: str, pattern: str) -> None:
        """Wait until `ctdb status` on a node shows this."""

        def says() -> bool:
            return bool(re.search(pattern, self.cluster.tool(host, "status").stdout))

        wait_until(f"the status of '{host}' has '{pattern}'", says, timeout_s=LIMIT_S)

    def generation(self, host: str) -> str:
        found = re.search(r"^Generation:(\d+)", self.cluster.tool(host, "status").stdout, re.MULTILINE)
        return found[1] if found else ""

    def wait_one_cluster(self, hosts: list[str]) -> str:
        """Wait until these nodes are healthy, follow one leader, and only it holds the lock.

        Returns the leader.
        """
        self.cluster.wait_healthy(hosts)

        def is_one() -> bool:
            leaders = {self.leader(host) for host in hosts}
            return len(leaders) == 1 and self.holders() == list(leaders)

        wait_until("one node leads and holds the lock", is_one, timeout_s=LIMIT_S)
        return self.holders()[0]

    def logs(self) -> str:
        return "\n".join(f"--- {host}\n{self.cluster.log_end(host, 60)}" for host in self.lab.nodes)


def built(nodes: int) -> Iterator[Stand]:
    stand = Stand(nodes)
    try:
        stand.begin()
        yield stand
    finally:
        print(stand.logs())
        stand.lab.down()


@pytest.fixture
def trio() -> Iterator[Stand]:
    """Three nodes: a majority serves, and the lock prevents a second leader."""
    yield from built(3)


@pytest.fixture
def pair() -> Iterator[Stand]:
    """Two nodes, neither of them a majority: the side of the lock's holder serves."""
    yield from built(2)


def why(stand: Stand, host: str, about: str) -> str:
    """The output of `ctdbctl why` on a host about a node."""
    return stand.lab.ctdbctl(host, "why", about.removeprefix("n"), timeout_s=LIMIT_S).stdout


def others(stand: Stand, host: str) -> list[str]:
    return [each for each in stand.lab.nodes if each != host]


@pytest.mark.long
def test_only_the_leader_holds_the_lock(trio: Stand) -> None:
    leader = trio.wait_one_cluster(trio.lab.nodes)
    assert trio.cluster.tool(leader, "getreclock").stdout == "/cluster/.ctdb/lock\n"
    latency = trio.cluster.tool(leader, "statistics").stdout
    assert re.search(r"reclock_recd .* out of [1-9]", latency), latency


@pytest.mark.release
def test_another_node_takes_the_lock_of_a_leader_that_is_killed(trio: Stand) -> None:
    old = trio.wait_one_cluster(trio.lab.nodes)
    trio.cluster.kill(old)
    new = trio.wait_one_cluster(others(trio, old))
    assert new != old
    trio.cluster.start(old)
    assert trio.wait_one_cluster(trio.lab.nodes) == new


@pytest.mark.long
def test_a_leader_that_stops_hands_the_lock_over(trio: Stand) -> None:
    old = trio.wait_one_cluster(trio.lab.nodes)
    trio.cluster.tool(old, "stop")
    wait_until(
        "another holds the lock",
        lambda: trio.holders() in ([each] for each in others(trio, old)),
        timeout_s=LIMIT_S,
    )
    trio.cluster.tool(old, "continue")
    assert trio.wait_one_cluster(trio.lab.nodes) != old


@contextmanager
def only_the_leader_checks(trio: Stand, leader: str) -> Iterator[None]:
    """Keep the other nodes from the lock file. If one found it free first, the leader would retake it."""
    for host in others(trio, leader):
        trio.lab.shell(host, "mount --bind -o ro /cluster/.ctdb /cluster/.ctdb")
    try:
        yield
    finally:
        for host in others(trio, leader):
            trio.lab.shell(host, "umount --lazy /cluster/.ctdb")


@pytest.mark.long
def test_after_the_lock_file_is_removed_there_is_one_cluster_again(trio: Stand) -> None:
    old = trio.wait_one_cluster(trio.lab.nodes)
    before = trio.generation(old)
    with only_the_leader_checks(trio, old):
        (trio.directory / "lock").unlink()
        trio.cluster.wait_logged(
            old, r"cluster lock '/cluster/\.ctdb/lock' is lost: cannot open lock file", timeout_s=LIMIT_S
        )
    wait_until("a recovery", lambda: trio.generation(old) != before, timeout_s=LIMIT_S)
    trio.wait_one_cluster(trio.lab.nodes)


@pytest.mark.long
def test_after_the_lock_file_is_replaced_there_is_one_cluster_again(trio: Stand) -> None:
    old = trio.wait_one_cluster(trio.lab.nodes)
    before = trio.generation(old)
    fresh = trio.directory / "fresh"
    fresh.touch()
    with only_the_leader_checks(trio, old):
        fresh.rename(trio.directory / "lock")
        trio.cluster.wait_logged(old, r"is lost: .* is another file now", timeout_s=LIMIT_S)
    wait_until("a recovery", lambda: trio.generation(old) != before, timeout_s=LIMIT_S)
    trio.wait_one_cluster(trio.lab.nodes)


@pytest.mark.long
def test_the_directory_of_the_lock_comes_back_on_its_file_system(trio: Stand) -> None:
    old = trio.wait_one_cluster(trio.lab.nodes)
    before = trio.generation(old)
    trio.directory.rename(trio.directory.with_name("away"))
    wait_until("a recovery", lambda: trio.generation(old) not in ("", before), timeout_s=LIMIT_S)
    trio.wait_one_cluster(trio.lab.nodes)


@pytest.mark.long
def test_no_node_leads_while_the_file_system_of_the_lock_is_missing(trio: Stand) -> None:
    old = trio.wait_one_cluster(trio.lab.nodes)
    before = trio.generation(old)
    for host in (*others(trio, old), old):
        trio.lab.run(host, ["mount", "-t", "tmpfs", "none", "/cluster"], timeout_s=LIMIT_S)
    try:
        # The tool waits longer for a leader than a node waits before it calls an election.
        for host in trio.lab.nodes:
            trio.wait_leader(host, UNKNOWN)
        assert trio.holders() == []
    finally:
        for host in trio.lab.nodes:
            trio.lab.run(host, ["umount", "/cluster"], timeout_s=LIMIT_S)
    trio.wait_one_cluster(trio.lab.nodes)
    assert trio.generation(old) != before
    said = trio.cluster.log(old).read_text().count("mount the cluster file system, or make the directory")
    assert 0 < said < 10


@pytest.mark.long
def test_a_leader_without_its_cluster_file_system_is_replaced(trio: Stand) -> None:
    old = trio.wait_one_cluster(trio.lab.nodes)
    trio.lab.run(old, ["mount", "-t", "tmpfs", "none", "/cluster"], timeout_s=LIMIT_S)
    try:
        trio.cluster.wait_logged(old, r"is lost: cannot open lock file", timeout_s=LIMIT_S)
        assert trio.wait_one_cluster(trio.lab.nodes) != old
    finally:
        trio.lab.run(old, ["umount", "/cluster"], timeout_s=LIMIT_S)


@pytest.mark.long
def test_a_node_without_the_cluster_file_system_never_leads_during_a_rolling_restart(trio: Stand) -> None:
    odd = trio.wait_one_cluster(trio.lab.nodes)
    right = others(trio, odd)
    trio.cluster.stop(odd)
    script = "mount -t tmpfs none /cluster && mkdir /cluster/.ctdb"
    trio.lab.run(odd, ["sh", "-c", script], timeout_s=LIMIT_S)
    try:
        trio.cluster.start(odd)
        trio.wait_status(right[0], rf"pnn:{odd[1:]} .* BANNED")
        for host in right:
            trio.cluster.stop(host)
            trio.cluster.start(host)
            leader = trio.wait_one_cluster(right)
            assert leader != odd
        assert "lies on a disk of this host (tmpfs" in why(trio, right[0], odd)
        assert "mount the cluster file system" in why(trio, odd, odd)
    finally:
        trio.lab.run(odd, ["umount", "/cluster"], timeout_s=LIMIT_S)
    assert trio.wait_one_cluster(trio.lab.nodes) != odd


@pytest.mark.long
def test_a_node_with_an_empty_mount_point_is_named_until_it_has_its_file_system(trio: Stand) -> None:
    """It finds no lock at all, so it never finds the leader's lock free."""
    leader = trio.wait_one_cluster(trio.lab.nodes)
    odd = others(trio, leader)[0]

    def is_named() -> bool:
        trio.cluster.tool(leader, "recover")  # Each recovery checks the lock.
        said = trio.lab.run(leader, ["ctdbctl", "status"], timeout_s=LIMIT_S, check=False).stdout
        return f"WARNING: node {odd[1:]}: cannot take cluster lock" in said

    trio.lab.run(odd, ["mount", "-t", "tmpfs", "none", "/cluster"], timeout_s=LIMIT_S)
    try:
        wait_until("status names the node", is_named, timeout_s=LIMIT_S)
    finally:
        trio.lab.run(odd, ["umount", "/cluster"], timeout_s=LIMIT_S)
    wait_until("status no longer names it", lambda: not is_named(), timeout_s=LIMIT_S)


@pytest.mark.long
def test_the_death_of_the_lock_helper_loses_the_lock(trio: Stand) -> None:
    old = trio.wait_one_cluster(trio.lab.nodes)
    before = trio.generation(old)
    inode = (trio.directory / "lock").stat().st_ino
    locks = trio.lab.run(old, ["cat", "/proc/locks"], timeout_s=LIMIT_S).stdout
    held = re.search(rf"WRITE (\d+) \S+:{inode} 0 0$", locks, re.MULTILINE)
    assert held is not None
    trio.lab.run(old, ["kill", "-KILL", held[1]], timeout_s=LIMIT_S)
    trio.cluster.wait_logged(old, rf"its helper \(process {held[1]}\) has ended", timeout_s=LIMIT_S)
    wait_until("a recovery", lambda: trio.generation(old) != before, timeout_s=LIMIT_S)
    trio.wait_one_cluster(trio.lab.nodes)


@pytest.mark.long
@pytest.mark.parametrize("which", ["trio", "pair"])
def test_a_stalled_leader_gives_up_the_lock(which: str, request: pytest.FixtureRequest) -> None:
    stand: Stand = request.getfixturevalue(which)
    old = stand.wait_one_cluster(stand.lab.nodes)
    pid = str(stand.cluster.pid(old))
    stand.lab.run(old, ["kill", "-STOP", pid], timeout_s=LIMIT_S)
    try:
        new = stand.wait_one_cluster(others(stand, old))
    finally:
        stand.lab.run(old, ["kill", "-CONT", pid], timeout_s=LIMIT_S)
    # Which message comes first depends on what the daemon notices first: the lost lock, or the new leader.
    stand.cluster.wait_logged(
        old, r"cluster lock .* is (lost: the daemon has been stalled for 2\.5 s|released)", timeout_s=LIMIT_S
    )
    assert stand.wait_one_cluster(stand.lab.nodes) == new


@pytest.mark.long
def test_two_nodes_with_different_lock_files_one_serves_and_why_explains_the_other(pair: Stand) -> None:
    leader = pair.wait_one_cluster(pair.lab.nodes)
    (other,) = others(pair, leader)
    file = pair.lab.path(other, "/etc/ctdb/ctdb.conf")
    right = file.read_text()
    pair.cluster.stop(other)
    file.write_text(right.replace("/cluster/.ctdb/lock", "/cluster/.ctdb/other"))
    pair.cluster.start(other)
    pair.wait_status(leader, rf"pnn:{other[1:]} .* BANNED")
    pair.cluster.wait_healthy([leader])
    said = why(pair, leader, other)
    assert "cluster lock '/cluster/.ctdb/other' is not that of the other nodes" in said
    assert "make 'cluster lock' the same on all nodes" in said
    pair.cluster.stop(other)
    file.write_text(right)
    pair.cluster.start(other)
    pair.wait_one_cluster(pair.lab.nodes)


def test_if_two_nodes_lose_each_other_the_lock_holder_serves(pair: Stand) -> None:
    leader = pair.wait_one_cluster(pair.lab.nodes)
    (other,) = others(pair, leader)
    pair.cluster.tool(leader, "attach", "split.tdb")
    pair.lab.cut(other, "private", manner="silent")
    for host in pair.lab.nodes:
        pair.wait_status(host, r"DISCONNECTED")
    pair.wait_status(leader, r"Recovery mode:NORMAL")
    pair.cluster.tool(leader, "writekey", "split.tdb", "key", "kept")
    assert pair.holders() == [leader]
    assert "Recovery mode:RECOVERY" in pair.cluster.tool(other, "status").stdout
    pair.lab.mend(other)
    assert pair.wait_one_cluster(pair.lab.nodes) == leader
    said = pair.cluster.tool(other, "readkey", "split.tdb", "key").stdout
    assert said == "Data: size:4 ptr:[kept]\n"
