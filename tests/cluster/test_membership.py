# SPDX-License-Identifier: GPL-3.0-or-later
"""Cut cables, paused hosts, daemons killed at the worst moment: afterwards there is one cluster again.

Clients change records on every node meanwhile. After each fault there is one generation and one leader, and
every node sees all nodes healthy. No change is lost if a node that stayed had a copy of it. The logs say what
happened.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from ctdbpy.wire.constants import RecoveryMode
from ctdbpy.wire.controls import Control
from tests.cluster.history import Change, Loss, problems, survived
from tests.cluster.run import Run
from tests.cluster.scene import Scene

_NODES = 3
_KEYS = 20
_CLIENTS = 2
_CHANGES = 1_000_000
# Changes that clients must have made before and after a fault, so that it happened during work.
_WORK = 1_000


# -- the rule about lost hosts ---------------------------------------------------------------------------

_STORY = [
    Change(100, 110, 0, 0, "n0-0"),
    Change(120, 130, 0, 1, "n2-0"),
    Change(140, 150, 0, 2, "n2-1"),
    Change(300, 310, 0, 1, "n0-0"),
]
_LOSS = Loss("n2", 135, 400)


def _told(changes: list[Change], finals: dict[int, int], losses: list[Loss]) -> list[str]:
    return list(problems(survived(changes, finals, losses), finals))


def test_changes_that_only_a_lost_host_had_may_be_lost() -> None:
    assert _told(_STORY, {0: 2}, [_LOSS]) == []
    assert _told(_STORY[:3], {0: 1}, [_LOSS]) == []
    assert _told(_STORY, {0: 2}, []) == ["record 0: n0-0 found 1 after n2-1 left 3"]


def test_changes_of_a_lost_host_that_others_saw_may_not_be_lost() -> None:
    seen = [*_STORY[:3], Change(160, 170, 0, 3, "n1-0"), _STORY[3]]
    assert _told(seen, {0: 2}, [_LOSS]) == ["record 0: n0-0 found 1 after n1-0 left 4"]


def test_changes_of_a_host_that_stayed_or_came_back_may_not_be_lost() -> None:
    assert _told(_STORY, {0: 2}, [Loss("n1", 135, 400)]) == ["record 0: n0-0 found 1 after n2-1 left 3"]
    back = [*_STORY, Change(500, 510, 0, 2, "n2-0")]
    assert _told(back, {0: 3}, [_LOSS]) == []
    assert _told(back, {0: 2}, [_LOSS]) == ["record 0: it says 2 after n2-0 left 3"]


def test_a_host_that_is_cut_off_may_not_change_records_beside_the_others() -> None:
    beside = [*_STORY, Change(320, 330, 0, 3, "n2-0")]
    assert _told(beside, {0: 2}, [_LOSS]) != []
    assert _told(beside, {0: 2}, [Loss("n2", 135, 400, stale_until_ns=400)]) == []


# -- a cluster and its log --------------------------------------------------------------------------------


class Workload(Scene):
    """A cluster with clients at work, and the logs since the scene began."""

    def __init__(self, cluster: Cluster, database: str) -> None:
        super().__init__(cluster)
        self.run = Run(cluster, database, keys=_KEYS)
        self._losses: list[Loss] = []
        self.run.start_everywhere(_CLIENTS, _CHANGES)
        self.run.wait_for_changes(_WORK)

    def lose(self, host: str, begin_ns: int, stale_until_ns: int = 0) -> None:
        """Note that the others continued without a host, from then until now."""
        self._losses.append(Loss(host, begin_ns, time.monotonic_ns(), stale_until_ns))

    def count(self, host: str, pattern: str) -> int:
        """How many matching lines a node has logged."""
        return sum(re.search(pattern, line) is not None for line in self.log(host).splitlines())

    def wait_for_lines(self, host: str, pattern: str, number: int) -> None:
        """Wait until a node has logged this many matching lines."""
        wait_until(
            f"'{host}' says {pattern!r} {number} times",
            lambda: self.count(host, pattern) >= number,
            timeout_s=60,
        )

    def check(self) -> None:
        """Check that there is one cluster, with clients at work on all nodes, and that no change was lost."""
        self.cluster.wait_healthy()
        wait_until("there is one cluster", self._is_one, timeout_s=30)
        self.run.wait_for_changes(_WORK)
        self.run.kill()
        changes, finals = self.run.changes(), self.run.finals()
        assert list(problems(survived(changes, finals, self._losses), finals)) == []

    def _is_one(self) -> bool:
        seen = set()
        for host in self.lab.nodes:
            with self.cluster.connect(host) as connection:
                flags = tuple(node.flags for node in connection.ask(Control.GET_NODEMAP).nodes)
                recmode = connection.control(Control.GET_RECMODE).status
                generation = connection.ask(Control.GETVNNMAP).generation
            seen.add((flags, recmode, generation, self.cluster.tool(host, "leader").stdout))
        return len(seen) == 1 and next(iter(seen))[:2] == ((0,) * _NODES, RecoveryMode.NORMAL)


Begin = Callable[[str], Workload]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Three healthy nodes without a cluster lock: these tests are about the majority."""
    with Lab(nodes=_NODES, clients=0) as lab:
        # Tests wait for bans to end.
        cluster = Cluster(lab, "ctdbpy", cluster_lock=False, tunables={"RecoveryBanPeriod": 5}, priority=True)
        cluster.configure()
        cluster.up()
        yield cluster


@pytest.fixture
def begin(cluster: Cluster) -> Iterator[Begin]:
    """Returns a function that begins a scene with all nodes healthy.

    If the test fails, the logs are shown.
    """
    scenes: list[Workload] = []

    def of(database: str) -> Workload:
        scenes.append(Workload(cluster, database))
        return scenes[-1]

    yield of
    for scene in scenes:
        scene.run.kill()
        for host in cluster.lab.nodes:
            print(f"--- {host} said:\n{scene.log(host)}")


# --- faults ------------------------------------------------------------------------------------------------


def test_a_leader_cut_off_from_two_stops_and_comes_back(begin: Begin) -> None:
    scene = begin("cut.tdb")
    lost = scene.cluster.leader()
    stay = scene.others(lost)
    began_ns = time.monotonic_ns()
    scene.lab.cut(lost, "all", manner="silent")
    scene.wait_said("suspended until the next recovery", lost)
    scene.wait_said("recovery done", *stay)
    stopped = scene.run.count(lost)
    scene.run.wait_for_changes(_WORK, *stay)
    assert scene.run.count(lost) == stopped, "a node alone serves nobody"
    scene.lab.mend(lost)
    scene.lose(lost, began_ns)
    scene.check()
    scene.tells(lost, "this node leads no more", "leader is node")
    scene.tells(
        lost,
        "suspended until the next recovery, databases are frozen: lost contact",
        "resumed service after a suspension: lost contact",
    )
    scene.tells(
        scene.cluster.leader(),
        f"node {lost[1:]} is silent: no heartbeat",
        "this node leads, in term",
        "recovery begins: ",
        "recovery done in .* lmasters ",
        f"node {lost[1:]} .* its link is up",
        f"node {lost[1:]} has stale copies.*do not count",
        r"recovery done in .* lmasters \[0, 1, 2\]",
    )


@pytest.mark.long
def test_a_node_without_its_private_link_is_cut_off_although_the_public_one_is_up(begin: Begin) -> None:
    scene = begin("pulled.tdb")
    lost = scene.others(scene.cluster.leader())[0]
    stay = scene.others(lost)
    began_ns = time.monotonic_ns()
    scene.lab.cut(lost, "private", manner="pulled")
    scene.wait_said("suspended until the next recovery", lost)
    stopped = scene.run.count(lost)
    scene.run.wait_for_changes(_WORK, *stay)
    assert scene.run.count(lost) == stopped, "a node alone serves nobody"
    assert scene.lab.run(stay[0], ["ping", "-c1", f"{lost}-pub"], timeout_s=10).returncode == 0
    scene.lab.mend(lost)
    scene.lose(lost, began_ns)
    scene.check()
    scene.tells(lost, "suspended .*: lost contact", "resumed service after a suspension")
    _tells_of_a_loss(scene, lost)


@pytest.mark.long
@pytest.mark.parametrize("manner", ["mute", "deaf"])
def test_a_leader_with_a_one_way_link_to_a_node_continues_without_that_node(
    begin: Begin, manner: str
) -> None:
    scene = begin(f"{manner}.tdb")
    leader = scene.cluster.leader()
    lost, stays = scene.others(leader)
    began_ns = time.monotonic_ns()
    mute, deaf = (leader, lost) if manner == "mute" else (lost, leader)
    scene.lab.silence(mute, deaf, "private")
    scene.wait_said("suspended until the next recovery", lost)
    stopped = scene.run.count(lost)
    scene.run.wait_for_changes(_WORK, leader, stays)
    assert scene.run.count(lost) == stopped, "a node that the leader does not hear must not serve"
    assert scene.cluster.leader(stays) == leader
    scene.lab.mend(mute)
    scene.lose(lost, began_ns)
    scene.check()
    scene.tells(
        lost,
        "suspended .*: lost contact",
        "resumed service after a suspension",
    )
    _tells_of_a_loss(scene, lost)


@pytest.mark.long
def test_if_two_nodes_lose_each_other_one_way_the_leader_bans_one(begin: Begin) -> None:
    scene = begin("mesh.tdb")
    leader = scene.cluster.leader()
    mute, deaf = scene.others(leader)
    began_ns = time.monotonic_ns()
    scene.lab.silence(mute, deaf, "private")
    scene.wait_said("is banned", leader)
    lost = mute if f"node {mute[1:]} is banned" in scene.log(leader) else deaf
    scene.run.wait_for_changes(_WORK, *scene.others(lost))
    stopped = scene.run.count(lost)
    scene.run.wait_for_changes(_WORK, *scene.others(lost))
    assert scene.run.count(lost) == stopped, "a banned node serves nobody"
    scene.lab.mend(mute)
    scene.lose(lost, began_ns)
    scene.check()
    scene.tells(
        lost,
        "own flags OK -> BANNED: .* have not reached each other",
        "own flags BANNED -> OK: .* reach each other again",
    )
    scene.tells(
        leader, "is banned for .* have not reached each other", "is no longer banned", "recovery done in "
    )


@pytest.mark.long
def test_a_host_that_was_paused_for_five_seconds_comes_back(begin: Begin) -> None:
    scene = begin("paused.tdb")
    lost = scene.cluster.leader()
    stay = scene.others(lost)
    began_ns = time.monotonic_ns()
    scene.lab.freeze(lost)
    scene.run.wait_for_changes(_WORK, *stay)
    wait_until("five seconds have passed", lambda: time.monotonic_ns() - began_ns > 5e9, timeout_s=10)
    scene.lab.thaw(lost)
    thawed_ns = time.monotonic_ns()
    scene.cluster.wait_healthy()
    scene.lose(lost, began_ns, thawed_ns + 1_000_000_000)
    scene.check()
    scene.tells(lost, "this node leads no more")
    scene.tells(lost, "suspended .*: this host was paused", "resumed service after a suspension")
    scene.tells(
        scene.cluster.leader(),
        f"node {lost[1:]} is silent: no heartbeat",
        "this node leads, in term",
        "recovery done in ",
        f"node {lost[1:]} has stale copies",
    )


@pytest.mark.long
def test_a_flapping_link_does_not_stop_the_others_each_time(begin: Begin) -> None:
    scene = begin("flaps.tdb")
    leader = scene.cluster.leader()
    lost = scene.others(leader)[0]
    number = lost[1:]
    settled = rf"recovery done in .* lmasters \[0, 1, 2\]|node {number} is banned for"
    said = ""
    for flaps in range(1, 6):
        began_ns = time.monotonic_ns()
        scene.lab.cut(lost, "private", manner="silent")
        scene.wait_for_lines(leader, rf"node {number} flags .* -> DISCONNECTED.*: it is silent", flaps)
        scene.lose(lost, began_ns)
        # The node is taken back, or has to wait.
        before = scene.count(leader, settled)
        scene.lab.mend(lost)
        scene.wait_for_lines(leader, settled, before + 1)
        if not said and scene.count(leader, f"node {number} is banned for"):
            # The first ban is the longest. A later one only covers the rest of the wait.
            said = scene.cluster.lab.run(leader, ["ctdbctl", "why", number], timeout_s=30).stdout
    assert scene.count(leader, "recovery done in") <= 4, "five flaps are two recoveries each, if nobody waits"
    scene.tells(leader, f"node {number} is banned for .* its link broke [0-9]+ times within a minute")
    assert "switch port and duplex" in said and "it is taken back in " in said, said
    scene.check()


@pytest.mark.long
def test_a_node_with_a_full_disk_is_left_out_at_once_when_it_joins_and_as_a_member(begin: Begin) -> None:
    scene = begin("full.tdb")
    cluster, leader = scene.cluster, scene.cluster.leader()
    lost = scene.others(leader)[0]
    began_ns = time.monotonic_ns()
    cluster.stop(lost)
    # There is room for the daemon's own files, but not for a database. Later there is none for reserves.
    disk = "mount -t tmpfs -o size=1m,mode=755 none /var/lib/ctdb"
    folders = "cd /var/lib/ctdb; mkdir volatile persistent state"
    cluster.lab.run(lost, ["sh", "-ec", f"{disk}; {folders}"], timeout_s=10)
    try:
        cluster.start(lost)
        scene.wait_said(f"node {lost[1:]} is banned for .*[Nn]o space left", leader)
        assert scene.count(leader, "recovery failed") == 1
        scene.run.wait_for_changes(_WORK, *scene.others(lost))
        cluster.lab.run(lost, ["mount", "-o", "remount,size=100m", "/var/lib/ctdb"], timeout_s=10)
        cluster.tool(lost, "unban")
        cluster.wait_healthy()
        cluster.tool(leader, "attach", "grows.tdb", "persistent")
        cluster.tool(leader, "pstore", "grows.tdb", "key", "small")
        failed, banned = scene.count(leader, "recovery failed"), scene.count(leader, "is banned for")
        cluster.lab.run(lost, ["sh", "-c", "cat /dev/zero >/var/lib/ctdb/filler || true"], timeout_s=30)
        for number in range(3):
            cluster.tool(leader, "pstore", "grows.tdb", f"key{number}", "x" * 100_000)
        scene.wait_for_lines(leader, "is banned for .*[Nn]o space left", banned + 1)
        assert scene.count(leader, "recovery failed") > failed
        assert not scene.count(leader, "ban credits: .*[Nn]o space left")
        scene.run.wait_for_changes(_WORK, *scene.others(lost))
        cluster.stop(lost)
    finally:
        cluster.lab.run(lost, ["umount", "-l", "/var/lib/ctdb"], timeout_s=10)
    cluster.start(lost)
    scene.lose(lost, began_ns)
    scene.check()


@pytest.mark.long
def test_a_daemon_killed_during_a_recovery_does_not_stop_it(begin: Begin) -> None:
    scene = begin("killed.tdb")
    leader = scene.cluster.leader()
    victim, stays = scene.others(leader)
    _kill_while_recovering(scene, victim, stays)
    assert scene.cluster.leader() == leader
    scene.tells(
        leader,
        "recovery begins: ",
        "recovery failed: ",
        f"recovery begins: .*node {victim[1:]}",
        "recovery done in ",
        f"node {victim[1:]} .* its link is up",
        r"recovery done in .* lmasters \[0, 1, 2\]",
    )


@pytest.mark.ci
def test_a_leader_killed_during_its_recovery_is_replaced(begin: Begin) -> None:
    scene = begin("leaderless.tdb")
    leader = scene.cluster.leader()
    _kill_while_recovering(scene, leader, scene.others(leader)[0])
    scene.tells(
        scene.cluster.leader(),
        f"leader {leader[1:]} (is gone|cannot be reached)",
        "this node leads, in term",
        "recovery begins: ",
        "recovery done in ",
        f"node {leader[1:]} .* its link is up",
        r"recovery done in .* lmasters \[0, 1, 2\]",
    )


def _kill_while_recovering(scene: Workload, victim: str, stays: str) -> None:
    """The client that holds a record keeps its chain locked, so the recovery cannot end before that."""
    holder = Run(scene.cluster, f"held-{scene.run.database}", keys=1)
    held = holder.start(stays, 10, "--freeze")
    wait_until("the record is held", lambda: holder.said("holds"), timeout_s=30)
    leader = scene.cluster.leader()
    scene.lab.spawn(stays, ["ctdb", "recover"], scene.lab.path(stays, "/var/log/recover"))
    scene.wait_said("recovery begins", leader)
    assert "recovery done" not in scene.log(leader)
    began_ns = time.monotonic_ns()
    scene.cluster.kill(victim)
    scene.wait_said(f"node {victim[1:]} .*DISCONNECTED", stays)
    held.kill()
    scene.run.wait_for_changes(_WORK, *scene.others(victim))
    scene.lose(victim, began_ns)
    scene.cluster.start(victim)
    # The clients of the killed node ended with its daemon.
    scene.run.start(victim, _CHANGES)
    scene.check()


def _tells_of_a_loss(scene: Workload, lost: str) -> None:
    scene.tells(
        scene.cluster.leader(),
        f"node {lost[1:]} flags OK -> DISCONNECTED",
        "recovery begins: the link to node ",
        "recovery done in ",
        f"node {lost[1:]} .* its link is up",
        f"node {lost[1:]} has stale copies",
        r"recovery done in .* lmasters \[0, 1, 2\]",
    )
