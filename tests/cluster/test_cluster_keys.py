# SPDX-License-Identifier: GPL-3.0-or-later
"""The key of a busy cluster is replaced again and again: no recovery, no lost change, no node left out."""

from __future__ import annotations

import json
import random
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from ctdbpy.wire.controls import Control
from tests.cluster.history import problems
from tests.cluster.run import Run

_PACKAGE = str(Path(__file__).resolve().parents[2])
_NODES = 3
_KEY_FILE = "/etc/ctdbpy/cluster.key"


class Keyed:
    """Three nodes with one key, and links that have to be secure."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.lab = cluster.lab
        cluster.configure()
        first, *others = self.lab.nodes
        self.ctdbctl(first, "cluster", "key", "make")
        for host in self.lab.nodes:
            conf = self.lab.path(host, "/etc/ctdb/ctdb.conf")
            conf.write_text(conf.read_text().replace("[cluster]\n", "[cluster]\nlink security = require\n"))
        for host in others:
            self.copy(first, host)
        cluster.up()

    def copy(self, source: str, target: str) -> None:
        """Copy the key file as an administrator would."""
        path = self.lab.path(target, _KEY_FILE)
        path.parent.mkdir(exist_ok=True)
        path.unlink(missing_ok=True)
        path.write_bytes(self.lab.path(source, _KEY_FILE).read_bytes())
        path.chmod(0o400)

    def ctdbctl(self, host: str, *arguments: str, code: int = 0) -> str:
        """Run ctdbctl on a host."""
        done = self.lab.ctdbctl(host, *arguments, timeout_s=60)
        assert done.returncode == code, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout

    def rotate(self, host: str, *arguments: str, code: int = 0) -> str:
        """Replace the key. There is no ssh here: keys have to go over the links."""
        via = ("--via", "false")
        return self.ctdbctl(host, "cluster", "key", "rotate", "--yes", *via, *arguments, code=code)

    def status(self) -> list[dict[str, Any]]:
        """What each node says about its keys."""
        told = json.loads(self.ctdbctl(self.lab.nodes[0], "cluster", "key", "status", "--json"))
        nodes: list[dict[str, Any]] = told["nodes"]
        return nodes

    def recoveries(self) -> list[int]:
        """How many recoveries each node was part of."""
        found = []
        for host in self.lab.nodes:
            with self.cluster.connect(host) as connection:
                found.append(int(connection.ask(Control.STATISTICS).num_recoveries))
        return found

    def all_protected(self) -> bool:
        """Whether all nodes use one key, and everything between them is protected."""
        nodes = self.status()
        return len({node["uses"] for node in nodes}) == 1 and all(
            (node["accepts"], node["links"], node["heartbeats"]) == ([], "secure", "signed") for node in nodes
        )


@pytest.fixture
def keyed() -> Iterator[Keyed]:
    with Lab(nodes=_NODES, clients=0) as lab:
        yield Keyed(Cluster(lab, "ctdbpy", tunables={"RerecoveryTimeout": 1}, patient=True))


def disturb(keyed: Keyed, number: int) -> None:
    """Do something that happens in a cluster, and that no rotation may mind."""
    host, other = (keyed.lab.nodes[(number + each) % _NODES] for each in (1, 2))
    match number % 5:
        case 0:
            # An administrator interrupts a rotation. The nodes bring it to its end, or the next one does.
            argv = ["ctdbctl", "cluster", "key", "rotate", "--yes", "--via", "false"]
            log = keyed.lab.path(host, "/tmp/interrupted")
            rotation = keyed.lab.spawn(host, argv, log, env={"PYTHONPATH": _PACKAGE})
            time.sleep(random.Random(number).uniform(0.3, 1.0))
            rotation.kill()
        case 1:
            # Two administrators, or cron on two nodes.
            argv = ["ctdbctl", "cluster", "key", "rotate", "--yes", "--via", "false"]
            logs = [keyed.lab.path(each, "/tmp/together") for each in (host, other)]
            both = [
                keyed.lab.spawn(each, argv, log, env={"PYTHONPATH": _PACKAGE})
                for each, log in zip((host, other), logs, strict=True)
            ]
            assert [each.wait(timeout_s=60) for each in both] == [0, 0], [log.read_text() for log in logs]
        case 2:
            # Somebody looks whether the port is open, 100 times.
            target = f"{keyed.lab.nodes.index(other)}={keyed.lab.address(other, 'private')}"
            own = f"{keyed.lab.nodes.index(host)}={keyed.lab.address(host, 'private')}"
            argv = [sys.executable, "-m", "tests.cluster.stranger", "half handshake", target, own, "100"]
            keyed.lab.run(host, argv, timeout_s=60, env={"PYTHONPATH": _PACKAGE})
        case 3:
            # A backup program that changes the mode of all files, and an administrator who repairs that.
            path = keyed.lab.path(host, _KEY_FILE)
            path.chmod(0o640)
            time.sleep(0.3)
            path.chmod(0o400)
        case 4:
            # An older copy of the file comes back.
            text = keyed.lab.path(host, _KEY_FILE).read_text()
            keyed.rotate(other)
            draft = keyed.lab.path(host, f"{_KEY_FILE}.restored")
            draft.write_text(text)
            draft.chmod(0o400)
            draft.rename(keyed.lab.path(host, _KEY_FILE))
            wait_until("the node has the present key again", keyed.all_protected, timeout_s=30)


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_keys_are_replaced_a_hundred_times_under_load_and_disturbances(keyed: Keyed) -> None:
    """Replace the key while clients change records on all nodes, and while other things happen."""
    wait_until("everything is protected", keyed.all_protected, timeout_s=30)
    run = Run(keyed.cluster, "many.tdb", keys=20)
    run.start_everywhere(1, 100_000_000)
    run.wait_for_changes(1000)
    before, old = keyed.recoveries(), keyed.status()[0]["uses"]
    for number in range(100):
        disturb(keyed, number)
        keyed.rotate(keyed.lab.nodes[number % _NODES])
        run.wait_for_changes(100, *keyed.lab.nodes)
    assert keyed.status()[0]["uses"] > old
    # A rotation after a theft also replaces all connections.
    keyed.rotate(keyed.lab.nodes[0], "--now")
    run.wait_for_changes(1000)
    assert keyed.all_protected()
    assert keyed.recoveries() == before
    run.kill()
    assert list(problems(run.changes(), run.finals())) == []


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_daemon_that_dies_during_a_rotation_gets_the_key_when_it_is_back(keyed: Keyed) -> None:
    wait_until("everything is protected", keyed.all_protected, timeout_s=30)
    *others, victim = keyed.lab.nodes
    run = Run(keyed.cluster, "dying.tdb", keys=20)
    for host in others:
        run.start(host, 100_000_000)
    for host in others:
        # A node that dies twenty times in a row would have to wait five minutes for each return.
        keyed.cluster.tool(host, "setvar", "RecoveryBanPeriod", "2")
    chance = random.Random(9)
    for number in range(20):
        run.wait_for_changes(100)
        old = keyed.status()[0]["uses"]
        argv = ["ctdbctl", "cluster", "key", "rotate", "--yes", "--via", "false"]
        log = keyed.lab.path(others[0], f"/tmp/rotate-{number}")
        rotation = keyed.lab.spawn(others[0], argv, log, env={"PYTHONPATH": _PACKAGE})
        path = keyed.lab.path(others[0], _KEY_FILE)
        before = path.stat().st_ino
        wait_until("the rotation has begun", lambda: path.stat().st_ino != before, timeout_s=30)  # noqa: B023
        # The first steps take about 0.2 s, the others a few milliseconds each.
        time.sleep(chance.uniform(0.0, 0.3) if number else 0.0)
        keyed.cluster.kill(victim)
        assert rotation.wait(timeout_s=130) in (0, 1), log.read_text()
        keyed.cluster.start(victim)
        keyed.cluster.wait_healthy()
        wait_until("everything is protected", keyed.all_protected, timeout_s=60)
        assert keyed.status()[0]["uses"] > old
    run.kill()
    assert list(problems(run.changes(), run.finals())) == []


@pytest.mark.release
def test_a_node_that_was_down_gets_the_new_key_by_itself(keyed: Keyed) -> None:
    away = keyed.lab.nodes[-1]
    keyed.cluster.stop(away)
    wait_until("a node is missing", lambda: keyed.status()[-1]["links"] is None, timeout_s=30)
    told = keyed.rotate(keyed.lab.nodes[0], code=1)
    assert told.startswith(f"node {_NODES - 1} is missing, so key ")
    assert [len(node["accepts"]) for node in keyed.status()[:-1]] == [1] * (_NODES - 1)
    old = keyed.status()[0]["uses"]
    keyed.cluster.start(away)
    keyed.cluster.wait_healthy()
    wait_until("all nodes have the new key alone", keyed.all_protected, timeout_s=30)
    assert keyed.status()[0]["uses"] > old


@pytest.mark.long
def test_no_secret_is_in_a_log(keyed: Keyed) -> None:
    wait_until("everything is protected", keyed.all_protected, timeout_s=30)
    keyed.rotate(keyed.lab.nodes[0])
    secret = keyed.lab.path(keyed.lab.nodes[0], _KEY_FILE).read_text().split()[1]
    for host in keyed.lab.nodes:
        log = keyed.cluster.log(host).read_text()
        assert "cluster key" in log
        assert secret not in log
