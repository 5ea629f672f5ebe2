# SPDX-License-Identifier: GPL-3.0-or-later
"""A lost node is switched off before the others continue, and no other node is.

The fence command asks the lab's power switch. The leader's log shows how it judged a
node, and the lab knows whether a host has power.
"""

from __future__ import annotations

import os
import re
import signal
import sys
from collections.abc import Callable, Iterator

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, power, wait_until
from ctdbpy.lab.services import PATIENT, Cluster
from tests.cluster.scene import FENCES, LIMIT_S, Scene

#: The leader logs this about a node before it has it fenced.
#: Writes the text that it is given, as soon as it can run again, like an smbd with a request in hand.
_WRITER = """
import os, sys
requests, path = sys.argv[1:]
file = os.open(path, os.O_RDWR | os.O_CREAT)
with open(requests) as told:
    print("open", flush=True)
    for line in told:
        os.pwrite(file, line.encode(), 0)
        print(line, end="", flush=True)
"""


@pytest.fixture
def cluster(timeouts) -> Iterator[Cluster]:
    """Three nodes, of which a majority may serve. The daemon of the last one does not run yet."""
    with Lab(nodes=3, clients=0) as lab:
        cluster = Cluster(
            lab,
            "ctdbpy",
            cluster_lock=False,
            fencing=True,
            tolerates_pauses=True,
            tunables=timeouts(**PATIENT),
        )
        cluster.configure()
        for host in lab.nodes[:2]:
            cluster.start(host)
        cluster.wait_healthy(lab.nodes[:2])
        cluster.log(lab.nodes[2]).touch()
        yield cluster


@pytest.fixture
def scene(cluster: Cluster) -> Iterator[Scene]:
    """A scene with all nodes healthy. If its test fails, the logs are shown."""
    cluster.start(cluster.lab.nodes[2])
    cluster.wait_healthy()
    scene = Scene(cluster)
    yield scene
    for host in cluster.lab.nodes:
        print(f"--- {host} said:\n{scene.log(host)}")


def test_debians_daemon_cannot_be_told_to_fence() -> None:
    with pytest.raises(LabError, match="Debian's ctdbd has no fence command"):
        Cluster(Lab(nodes=2), "debian", fencing=True)


@pytest.mark.long
def test_a_cluster_that_starts_with_one_node_missing_fences_no_node(cluster: Cluster) -> None:
    running, missing = cluster.lab.nodes[:2], cluster.lab.nodes[2]
    scene = Scene(cluster)
    cluster.tool(running[0], "recover")
    scene.serves(*running)
    told = "".join(cluster.log(host).read_text() for host in running)
    assert re.search(r"recovery done in .* lmasters \[0, 1\]", told)
    assert FENCES not in told
    assert cluster.lab.power(missing) == "on"
    cluster.start(missing)
    cluster.wait_healthy()
    scene.nobody_is_fenced()


_LOSSES: dict[str, Callable[[Lab, str], None]] = {
    "frozen": Lab.freeze,
    "cut off": lambda lab, host: lab.cut(host, "private", manner="silent"),
}


@pytest.mark.long
@pytest.mark.parametrize("is_leader", [True, False], ids=["leader", "other"])
@pytest.mark.parametrize("loss", _LOSSES)
def test_a_lost_node_is_switched_off_before_the_others_continue(
    scene: Scene, loss: str, is_leader: bool
) -> None:
    lab, led = scene.lab, scene.cluster.leader()
    victim = led if is_leader else scene.others(led)[0]
    stay = scene.others(victim)
    running = lab.spawn(victim, ["sleep", "1000"], lab.path(victim, "/var/log/x"))
    _LOSSES[loss](lab, victim)
    leads = scene.wait_said(f"(?s)node {victim[1:]} is silent.*recovery begins", *stay)
    assert lab.power(victim) == "off", "its power was taken before"
    assert running.wait(timeout_s=LIMIT_S) == -signal.SIGKILL
    with pytest.raises(LabError, match="it has no power"):
        lab.thaw(victim)
    scene.wait_said("recovery done", leads)
    scene.tells(
        leads,
        f"node {victim[1:]} is silent",
        f"node {victim[1:]} {FENCES}: it is fenced before the recovery",
        f"node {victim[1:]} is fenced: the fence command says that it is off",
        "recovery begins",
        "recovery done in .* lmasters ",
    )
    (other,) = scene.others(victim, leads)
    assert FENCES not in scene.log(other), "the leader alone fences"
    scene.serves(*stay)
    scene.put_right(victim)
    scene.serves(*lab.nodes)
    assert scene.log(leads).count(FENCES) == 1


@pytest.mark.long
def test_a_node_with_a_killed_daemon_keeps_its_power(scene: Scene) -> None:
    victim = scene.others(scene.cluster.leader())[0]
    stay = scene.others(victim)
    scene.cluster.kill(victim)
    scene.wait_said("recovery done", *stay)
    scene.serves(*stay)
    assert scene.lab.power(victim) == "on"
    scene.put_right(victim)
    scene.cluster.wait_healthy()
    scene.nobody_is_fenced()


@pytest.mark.long
def test_while_the_fence_command_fails_all_nodes_wait_until_an_administrator_confirms(
    scene: Scene,
) -> None:
    lab, leader = scene.lab, scene.cluster.leader()
    victim, stays = scene.others(leader)
    number = victim[1:]
    before = scene.generation(leader)
    hidden = os.path.dirname(power.SOCKET)
    for host in (leader, stays):
        lab.run(host, ["mount", "-t", "tmpfs", "none", hidden], timeout_s=LIMIT_S)
    try:
        lab.freeze(victim)
        failed = f"cannot fence node {number}: .*its power switch does not answer"
        wait_until(
            "it was tried twice",
            lambda: len(re.findall(failed, scene.log(leader))) >= 2,
            timeout_s=LIMIT_S,
        )
        for host in (leader, stays):
            assert scene.recovers(host) and scene.generation(host) == before
        assert lab.power(victim) == "frozen"
        for question in ("why recovery", "events"):
            told = scene.lab.ctdbctl(leader, *question.split(), timeout_s=LIMIT_S).stdout
            assert f"cannot fence node {number}: " in told, told
            assert f"ctdbctl node confirm-off {number}" in told, told
        wrong = scene.lab.ctdbctl(stays, "node", "confirm-off", stays[1:], "--yes", timeout_s=LIMIT_S)
        assert wrong.returncode == 1 and "it runs" in wrong.stderr
        lab.power_off(victim)
        said = scene.lab.ctdbctl(stays, "node", "confirm-off", number, "--yes", timeout_s=LIMIT_S)
        assert said.returncode == 0, said.stderr
        scene.wait_said("recovery done", leader)
    finally:
        for host in (leader, stays):
            lab.run(host, ["umount", hidden], timeout_s=LIMIT_S)
    scene.tells(leader, f"node {number} is considered fenced", "recovery begins", "recovery done")
    scene.serves(leader, stays)
    scene.put_right(victim)
    scene.serves(*lab.nodes)


def test_a_request_that_a_paused_program_has_in_hand_is_never_carried_out(scene: Scene) -> None:
    lab, cluster = scene.lab, scene.cluster
    victim = scene.others(scene.cluster.leader())[0]
    stay = scene.others(victim)
    requests, said = lab.path(victim, "/tmp/requests"), lab.path(victim, "/tmp/said")
    os.mkfifo(requests)
    shared = lab.path(stay[0], "/cluster/document")
    argv = [sys.executable, "-c", _WRITER, "/tmp/requests", "/cluster/document"]
    writer = lab.spawn(victim, argv, said)
    # Opened for reading and writing, so that opening does not wait.
    with requests.open("r+b", buffering=0) as client:
        wait_until("the file is open", lambda: "open" in said.read_text(), timeout_s=LIMIT_S)
        client.write(b"first\n")
        wait_until("it writes", lambda: shared.read_text() == "first\n", timeout_s=LIMIT_S)
        lab.freeze(victim)
        # The kernel of the paused host accepts the request, as it accepts data that comes by TCP.
        client.write(b"stale\n")
        leads = scene.wait_said(f"(?s)node {victim[1:]} is silent.*recovery done", *stay)
        # The client got no answer. It asks another node, gets an answer, and continues.
        program = "open('/cluster/document', 'r+').write('newer\\n')"
        lab.run(leads, [sys.executable, "-c", program], timeout_s=LIMIT_S)
        if lab.power(victim) == "frozen":
            lab.thaw(victim)
            wait_until("it has written", lambda: "stale" in said.read_text(), timeout_s=LIMIT_S)
        assert shared.read_text() == "newer\n"
        assert writer.wait(timeout_s=LIMIT_S) == -signal.SIGKILL
    scene.put_right(victim)
    cluster.wait_healthy()
    assert shared.read_text() == "newer\n"
