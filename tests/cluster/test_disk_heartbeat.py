# SPDX-License-Identifier: GPL-3.0-or-later
"""A shared disk that fails on one host or on all, and what nodes tell each other by it.

Each host has its own path to one disk. The threshold is 7, so that a disk counts as lost after 12 s.
The default PauseTolerance adds 12 s.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from ctdbpy.daemon.helpers.address_helper import PREDECESSOR_GRACE_S
from ctdbpy.host.process.succession import KILL_TIMEOUT_S
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import PATIENT, Cluster
from tests.cluster.scene import Scene

LIMIT_S = 60.0


class SharedDisk(Scene):
    """The cluster, and the paths of its hosts to the disk."""

    timeout_s = LIMIT_S

    def path(self, state: str, *hosts: str) -> None:
        """Let these hosts' path to the disk be `works`, `hang` or `gone`."""
        for host in hosts or self.cluster.hosts:
            self.lab.path(host, "/tmp/path").write_text(state)

    def states(self, host: str) -> list[str]:
        """The states of all nodes, as this one sees them."""
        nodes = json.loads(self.lab.ctdbctl(host, "node", "list", "--json", timeout_s=LIMIT_S).stdout)[
            "nodes"
        ]
        return [node["state"] for node in nodes]

    def leader_and_others(self) -> Sequence[str]:
        led = self.cluster.leader()
        return led, *(host for host in self.cluster.hosts if host != led)


@pytest.fixture
def cluster(timeouts) -> Iterator[Cluster]:
    with running(timeouts(**PATIENT), threshold=7) as found:
        yield found


@contextmanager
def running(tunables: dict[str, int], threshold: int) -> Iterator[Cluster]:
    with Lab(nodes=3, clients=0) as lab:
        cluster = Cluster(lab, "ctdbpy", cluster_lock=False)
        cluster.configure()
        lab.path("n0", "/cluster/heartbeat").write_bytes(bytes(1 << 20))
        lines = ["quorum: majority", f"tunables: {tunables}", "nodes:"]
        for number, host in enumerate(lab.nodes):
            address = lab.address(host, "private")
            lines.append(f"  - {{number: {number}, address: {address}, fence: [disk: yes]}}")
        lines += [
            "settings:",
            f"  cluster: {{disk heartbeat: /tmp/shared/disk, disk heartbeat threshold: {threshold}}}",
            "  logging: {location: file:/var/log/ctdb/log.ctdb, log level: NOTICE}",
            "  legacy: {realtime scheduling: no}",
        ]
        program = str(Path(__file__).with_name("disk_path.py"))
        for host in lab.nodes:
            lab.path(host, "/tmp/path").write_text("works")
            argv = [sys.executable, program, "/tmp/shared", "/cluster/heartbeat", "/tmp/path"]
            lab.spawn(host, argv, lab.path(host, "/tmp/path.log"))
            wait_until(
                "the path is there",
                lambda host=host: (
                    lab.run(  # type: ignore[misc]
                        host, ["test", "-f", "/tmp/shared/disk"], timeout_s=10, check=False
                    ).returncode
                    == 0
                ),
                timeout_s=20,
            )
            etc = lab.path(host, "/etc/ctdbpy")
            etc.mkdir(exist_ok=True)
            (etc / "cluster.yaml").write_text("\n".join(lines) + "\n")
            cluster.start(host)
        cluster.wait_healthy()
        yield cluster


@pytest.fixture
def scene(cluster: Cluster) -> Iterator[SharedDisk]:
    scene = SharedDisk(cluster)
    yield scene
    for host in cluster.hosts:
        print(f"--- {host} said:\n{scene.log(host)}")


@pytest.mark.release
def test_a_node_that_is_cut_off_gives_up_and_keeps_its_power(scene: SharedDisk) -> None:
    led, victim, other = scene.leader_and_others()
    wait_until(
        "the disk tells of all",
        lambda: scene.lab.ctdbctl(led, "fence", "test", victim[1:], timeout_s=LIMIT_S).returncode == 0,
        timeout_s=LIMIT_S,
    )
    began_s = time.monotonic()
    scene.lab.cut(victim, "private", manner="silent")
    scene.wait_said("recovery done", led)
    print(f"the others went on after {time.monotonic() - began_s:.1f} s")
    assert "the shared disk says that the node has given up its records and addresses" in scene.log(led)
    assert scene.lab.power(victim) == "on"
    scene.cluster.wait_healthy([led, other])
    wait_until(
        "the network is named",
        lambda: "its network is cut" in scene.lab.ctdbctl(other, "why", victim[1:], timeout_s=LIMIT_S).stdout,
        timeout_s=LIMIT_S,
    )
    assert "its network is cut" in scene.lab.ctdbctl(other, "status", timeout_s=LIMIT_S).stdout
    scene.lab.mend(victim)
    scene.cluster.wait_healthy()


@pytest.mark.long
def test_a_daemon_that_was_killed_does_not_speak_for_the_next_one(scene: SharedDisk) -> None:
    led, victim, _other = scene.leader_and_others()

    def helpers() -> set[str]:
        argv = ["pgrep", "-f", r"helpers\.(fencer\.disk|address_helper)"]
        return set(scene.lab.run(victim, argv, timeout_s=LIMIT_S).stdout.split())

    def is_on() -> bool:
        return scene.lab.ctdbctl(led, "fence", "test", victim[1:], timeout_s=LIMIT_S).returncode == 0

    wait_until("the disk tells of all", is_on, timeout_s=LIMIT_S)
    old = helpers()
    assert len(old) == 2
    # If they woke up later, one would write `gone`, and the other would remove the new daemon's addresses.
    scene.lab.run(victim, ["kill", "-STOP", *old], timeout_s=LIMIT_S)
    scene.cluster.kill(victim)
    scene.cluster.start(victim)
    scene.cluster.wait_healthy()
    # The node can be healthy before its new helpers have taken over. They wait for the old ones to end.
    limit_s = PREDECESSOR_GRACE_S + KILL_TIMEOUT_S
    wait_until("the old helpers have ended", lambda: not helpers() & old, timeout_s=limit_s)
    assert len(helpers()) == 2
    assert all(is_on() for _ in range(10))
    assert "another host writes" not in scene.log(victim)


@pytest.mark.long
def test_a_node_without_power_is_told_from_one_that_is_cut_off(scene: SharedDisk) -> None:
    led, victim, other = scene.leader_and_others()
    scene.lab.power_off(victim)
    scene.wait_said(f"cannot fence node {victim[1:]}: the shared disk: no answer in 5 s", led)
    scene.wait_said("it is off or hangs: it does not write to the shared disk either", other)
    assert (
        "does not write to the shared disk either"
        in scene.lab.ctdbctl(other, "why", victim[1:], timeout_s=LIMIT_S).stdout
    )
    said = scene.lab.ctdbctl(led, "node", "confirm-off", victim[1:], "--yes", timeout_s=LIMIT_S)
    assert said.returncode == 0, said.stderr
    scene.wait_said("recovery done", led)
    scene.lab.power_on(victim)
    scene.path("works", victim)
    argv = [sys.executable, str(Path(__file__).with_name("disk_path.py"))]
    argv += ["/tmp/shared", "/cluster/heartbeat", "/tmp/path"]
    scene.lab.spawn(victim, argv, scene.lab.path(victim, "/tmp/path.log"))
    scene.cluster.start(victim)
    scene.cluster.wait_healthy()


@pytest.mark.long
def test_a_path_that_fails_over_in_time_changes_nothing(scene: SharedDisk, timeouts) -> None:
    led, victim, _other = scene.leader_and_others()
    scene.path("hang", victim)
    scene.wait_said(f"does not answer; it counts as lost after {12 if timeouts() else 24} s", victim)
    assert "does not answer" in scene.lab.ctdbctl(led, "status", timeout_s=LIMIT_S).stdout
    scene.path("works", victim)
    scene.wait_said("the shared disk answers again", victim)
    assert scene.states(led) == ["OK"] * 3
    assert "recovery" not in scene.log(led)


@pytest.mark.long
def test_a_disk_that_one_node_has_lost_moves_its_addresses_and_one_that_all_have_lost_does_not(
    scene: SharedDisk,
) -> None:
    led, victim, _other = scene.leader_and_others()
    scene.path("hang")
    for host in scene.cluster.hosts:
        scene.wait_said("no other node reaches it, so all keep serving", host)
    assert scene.states(led) == ["OK"] * 3
    scene.path("gone", victim)
    scene.path("works", *(host for host in scene.cluster.hosts if host != victim))
    wait_until(
        "the node is unhealthy", lambda: "UNHEALTHY" in scene.states(led)[int(victim[1:])], timeout_s=LIMIT_S
    )
    assert "other nodes reach it" in scene.lab.ctdbctl(led, "why", victim[1:], timeout_s=LIMIT_S).stdout
    assert scene.states(led).count("OK") == 2
    scene.path("works")
    scene.cluster.wait_healthy()
    for host in scene.cluster.hosts:
        assert "recovery" not in scene.log(host)


@pytest.mark.long
def test_a_disk_that_takes_40_seconds_changes_nothing_with_the_default_threshold(timeouts) -> None:
    with running(timeouts(**PATIENT), threshold=31) as cluster:
        scene = SharedDisk(cluster)
        led, *others = scene.leader_and_others()
        # On a busy machine the disk is already slow while the daemons start.
        wait_until(
            "all nodes use the disk",
            lambda: all(
                scene.lab.ctdbctl(led, "fence", "test", host[1:], timeout_s=LIMIT_S).returncode == 0
                for host in others
            ),
            timeout_s=LIMIT_S,
        )
        for slow in ([others[0]], cluster.hosts):
            scene = SharedDisk(cluster)
            scene.path("hang", *slow)
            time.sleep(40)  # This is the fault, not a wait for something.
            scene.path("works")
            for host in slow:
                scene.wait_said("the shared disk answers again", host)
                assert f"it counts as lost after {60 if timeouts() else 72} s" in scene.log(host)
            assert scene.states(led) == ["OK"] * 3
            for host in cluster.hosts:
                assert "recovery" not in scene.log(host) and "UNHEALTHY" not in scene.log(host)


@pytest.mark.long
def test_the_warning_of_a_disk_that_is_still_empty_ends_when_all_nodes_have_started(
    scene: SharedDisk,
) -> None:
    def warns(text: str) -> bool:
        return text in scene.lab.ctdbctl("n0", "status", timeout_s=LIMIT_S).stdout

    cluster = scene.cluster
    for host in cluster.hosts:
        cluster.stop(host)
    with scene.lab.path("n0", "/cluster/heartbeat").open("r+b") as disk:
        disk.write(bytes(1 << 20))
    for host in ("n0", "n1"):
        cluster.start(host)
    wait_until("the missing node is named", lambda: warns("node 2 has written nothing"), timeout_s=LIMIT_S)
    cluster.start("n2")
    cluster.wait_healthy()
    wait_until("no node warns", lambda: not warns("the shared disk"), timeout_s=30)
