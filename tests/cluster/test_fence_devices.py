# SPDX-License-Identifier: GPL-3.0-or-later
"""A lost node is switched off by its management controller, which speaks IPMI with the leader.

The controllers are OpenIPMI's simulator, on a host beside the cluster. They ask the lab's power switch.
So does a network power switch there, which is Net-SNMP's agent.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator

import pytest

from ctdbpy.lab import Lab, power, wait_until
from ctdbpy.lab.services import PATIENT, Cluster
from tests.cluster.controllers import BOARD, CONTROLLER
from tests.cluster.scene import Scene

LIMIT_S = 60.0
SECRET = "a-secret"
PORT = 6230
#: Called as `control NUMBER ADDRESS get|set power [0|1]`.
_CONTROL = """#!/bin/sh
ask() {{ {python} -IS {power} "$1" "$2" "$3"; }}
case "$3 $4 $5" in
    "get power "*) [ "$(ask status "$1" "$2")" = off ] && echo power:0 || echo power:1 ;;
    "set power 0") ask off "$1" "$2" ;;
esac
"""
_SWITCH = f"rwcommunity {SECRET}\npass .1.3.6.1.4.1.318.1.1.12.3 /bin/sh /tmp/outlet\n"
#: Called as `outlet -g OID` and `outlet -s OID integer VALUE`, for node 2. 1 means on, and 2 off.
_OUTLET = """
control="/tmp/control 2 {address}"
if [ "$1" = -s ]; then
    [ -e /tmp/lies ] || $control set power $((2 - $4)) >/dev/null
else
    printf '%s\\ninteger\\n%s\\n' "$2" $((2 - $($control get power | cut -d: -f2)))
fi
"""


@pytest.fixture
def cluster(timeouts) -> Iterator[Cluster]:
    """Three nodes with a controller each. Node 1 also has one that does not answer, which is tried first."""
    with Lab(nodes=4, clients=0) as lab:
        cluster = Cluster(lab, "ctdbpy", cluster_lock=False, members=3)
        cluster.configure()
        beside = lab.nodes[3]
        _write_control(lab, beside)
        lab.path(beside, "/tmp/board").write_text(BOARD)
        for number, host in enumerate(cluster.hosts):
            address, port = lab.address(host, "private"), PORT + number
            control = f"/tmp/control {number} {address}"
            text = CONTROLLER.format(listen="0.0.0.0", port=port, control=control, secret=SECRET)
            lab.path(beside, f"/tmp/lan{number}").write_text(text)
            argv = ["ipmi_sim", "-c", f"/tmp/lan{number}", "-f", "/tmp/board", "-s", f"/tmp/s{number}", "-n"]
            lab.spawn(beside, argv, lab.path(beside, f"/tmp/log{number}"))
        login = f"ipmi: {lab.address(beside, 'private')}, username: fencer, password file: /etc/ctdbpy/secret"
        ports = ([PORT], [PORT + 99, PORT + 1], [PORT + 2])
        _start(
            cluster, [[f"{{{login}, port: {port}}}" for port in each] for each in ports], timeouts(**PATIENT)
        )
        yield cluster


def _write_control(lab: Lab, host: str) -> None:
    control = lab.path(host, "/tmp/control")
    control.write_text(_CONTROL.format(python=sys.executable, power=power.__file__))
    control.chmod(0o755)


def _start(cluster: Cluster, devices: list[list[str]], tunables: dict[str, int]) -> None:
    """Start all nodes, each with its fence devices."""
    lab = cluster.lab
    lines = ["quorum: majority", f"tunables: {tunables}", "nodes:"]
    for number, host in enumerate(cluster.hosts):
        fence = ", ".join(devices[number])
        lines.append(f"  - {{number: {number}, address: {lab.address(host, 'private')}, fence: [{fence}]}}")
    lines += ["settings:", "  logging: {location: file:/var/log/ctdb/log.ctdb, log level: NOTICE}"]
    lines += ["  legacy: {realtime scheduling: no}"]
    for host in cluster.hosts:
        etc = lab.path(host, "/etc/ctdbpy")
        etc.mkdir(exist_ok=True)
        (etc / "secret").write_text(SECRET)
        (etc / "cluster.yaml").write_text("\n".join(lines) + "\n")
        cluster.start(host)
    cluster.wait_healthy()


@pytest.mark.release
def test_a_node_that_its_controller_reports_off_is_not_waited_for(cluster: Cluster) -> None:
    """Node 1's first controller never answers."""
    for host in cluster.hosts:
        assert (
            cluster.lab.ctdbctl(host, "tunable", "set", "PauseTolerance", "300", timeout_s=LIMIT_S).returncode
            == 0
        )
    wait_until(
        "the other nodes have seen node 1 on",
        lambda: (
            json.loads(cluster.lab.ctdbctl("n0", "fence", "test", "1", "--json", timeout_s=LIMIT_S).stdout)[
                "devices"
            ][1]["state"]
            == "on"
        ),
        timeout_s=LIMIT_S,
    )
    scene = Scene(cluster)
    cluster.lab.power_off("n1")
    scene.wait_said("node 1 is silent: .* its fence device has told node . that it is off", "n0")
    leader = scene.wait_said("recovery done", "n0", "n2")
    scene.tells(leader, "node 1 is fenced: ipmi", "recovery begins")


@pytest.mark.release
def test_devices_are_tested_and_a_lost_node_is_switched_off(cluster: Cluster) -> None:
    lab = cluster.lab
    tested = cluster.lab.ctdbctl("n0", "fence", "test", "2", "--json", timeout_s=LIMIT_S)
    assert tested.returncode == 0, tested.stdout + tested.stderr
    (found,) = json.loads(tested.stdout)["devices"]
    assert (found["state"], found["asked_by"]) == ("on", [0, 1])
    assert found["seconds"] > 0
    # The first device of node 1 does not answer, and that is known before it is needed.
    tested = cluster.lab.ctdbctl("n0", "fence", "test", "1", "--json", timeout_s=LIMIT_S)
    assert tested.returncode == 1
    first, second = json.loads(tested.stdout)["devices"]
    assert "cannot be reached" in first["error"] and second["state"] == "on"
    assert (
        "a fence device of node 1 does not work, another one does"
        in cluster.lab.ctdbctl("n0", "why", timeout_s=LIMIT_S).stdout
    )

    lab.freeze("n1")
    wait_until(
        "the others go on",
        lambda: any("is fenced: ipmi" in cluster.log(host).read_text() for host in ("n0", "n2")),
        timeout_s=LIMIT_S,
    )
    assert lab.power("n1") == "off"
    cluster.wait_healthy(["n0", "n2"])
    told = cluster.lab.ctdbctl("n0", "fence", "history", timeout_s=LIMIT_S).stdout
    assert "the next device is tried" in told and "says that it is off" in told, told


@pytest.mark.long
def test_the_cluster_waits_while_a_power_switch_has_no_power_or_lies(timeouts) -> None:
    with Lab(nodes=4, clients=0) as lab:
        cluster = Cluster(lab, "ctdbpy", cluster_lock=False, members=3)
        cluster.configure()
        beside, address = lab.nodes[3], lab.address(lab.nodes[3], "private")
        switch = f"{{snmp: {address}, outlet: 7, community file: /etc/ctdbpy/secret, timeout: 8}}"
        _start(cluster, [["command: /bin/false"], ["command: /bin/false"], [switch]], timeouts(**PATIENT))
        scene = Scene(cluster)
        lab.freeze("n2")
        leader = scene.wait_said("cannot fence node 2: snmp", "n0", "n1")

        _write_control(lab, beside)
        lab.path(beside, "/tmp/lies").touch()
        lab.path(beside, "/tmp/outlet").write_text(_OUTLET.format(address=lab.address("n2", "private")))
        lab.path(beside, "/tmp/snmpd.conf").write_text(_SWITCH)
        argv = [
            "snmpd",
            "-f",
            "-Lo",
            "-C",
            "-c",
            "/tmp/snmpd.conf",
            "--persistentDir=/tmp/snmp",
            "-I",
            "-smux",
        ]
        lab.spawn(beside, argv, lab.path(beside, "/tmp/log"))
        scene.wait_said("cannot fence node 2: snmp .* does not go off", leader)
        assert lab.power("n2") == "frozen" and "recovery done" not in scene.log(leader)
        for host in ("n0", "n1"):
            first, repair = cluster.lab.ctdbctl(host, "status", timeout_s=LIMIT_S).stdout.splitlines()[:2]
            assert f"waits until node 2 is fenced: snmp {address} outlet 7: " in first
            assert "confirm-off 2" in repair

        lab.path(beside, "/tmp/lies").unlink()
        scene.wait_said("node 2 is fenced: snmp", leader)
        assert lab.power("n2") == "off"
        scene.serves("n0", "n1")
