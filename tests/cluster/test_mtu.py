# SPDX-License-Identifier: GPL-3.0-or-later
"""The switch port of one node loses large packets. The other nodes go on, and all of them name the MTU."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from tests.cluster.file_systems import shell
from tests.cluster.scene import LIMIT_S, Scene

_LARGE = "x" * 5000
#: What a node logs if it leaves a hanging link to TCP's timeout.
_TIMED_OUT = r"connection (to|from) .*ETIMEDOUT"
_HOOKS = {"in": ("input", "iifname"), "out": ("output", "oifname")}


def rule(lab: Lab, host: str, way: str, text: str) -> None:
    """Add a rule for packets that come `in` by a host's private interface, or go `out`."""
    hook, interface = _HOOKS[way]
    chain = f"add chain inet port {hook} {{ type filter hook {hook} priority 0; }}"
    shell(
        lab, host, f"nft 'add table inet port; {chain}; add rule inet port {hook} {interface} priv0 {text}'"
    )


def lose_large(lab: Lab, host: str, ways: str = "in out") -> None:
    for way in ways.split():
        rule(lab, host, way, "meta length gt 1000 drop")


def repair(lab: Lab, host: str) -> None:
    shell(lab, host, "nft delete table inet port")


@contextmanager
def configured(nodes: int = 3, *, ipv6: bool = False, **options: Any) -> Iterator[Scene]:
    """A cluster whose daemons do not run yet. Its hosts send single packets, as on a wire."""
    with Lab(nodes=nodes, clients=0) as lab:
        cluster = Cluster(lab, "ctdbpy", **{"patient": True, **options})
        cluster.configure()
        for number, host in enumerate(lab.nodes, start=1):
            shell(lab, host, "ip link set priv0 gso_max_segs 1")
            cluster.log(host).touch()
            if ipv6:
                shell(lab, host, f"ip address add fd77::{number}/64 dev priv0 nodad")
                addresses = "".join(f"fd77::{each + 1}\n" for each in range(nodes))
                lab.path(host, "/etc/ctdb/nodes").write_text(addresses)
        try:
            yield Scene(cluster)
        finally:
            for host in lab.nodes:
                print(f"--- {host} said:\n{cluster.log_end(host, 60)}")


def start(scene: Scene, *hosts: str) -> Scene:
    """Start these nodes, or all. Returns the scene from the moment when they serve."""
    hosts = hosts or tuple(scene.lab.nodes)
    for host in hosts:
        scene.cluster.start(host)
    scene.cluster.wait_healthy(hosts)
    scene.cluster.tool(hosts[0], "attach", "kept.tdb", "persistent")
    return Scene(scene.cluster)


def store_large(scene: Scene, host: str) -> None:
    """Begin to commit a value that fills several packets. On a node that loses its links, that never ends."""
    scene.lab.spawn(
        host, ["ctdb", "pstore", "kept.tdb", "large", _LARGE + host], scene.lab.path(host, "/tmp/stored")
    )


def serve_large(scene: Scene, *hosts: str) -> None:
    """Check that these nodes exchange large values."""
    scene.cluster.wait_healthy(hosts)
    for host in hosts:
        scene.cluster.tool(host, "pstore", "kept.tdb", "large", host + _LARGE)
    for host in hosts:
        assert scene.cluster.tool(host, "pfetch", "kept.tdb", "large").stdout == f"{hosts[-1]}{_LARGE}\n"


def is_left_out(scene: Scene, bad: str) -> None:
    """Check that the other nodes go on without this one, and sooner than TCP would give up."""
    good = scene.others(bad)
    for host in good:
        scene.wait_said(rf"wrong MTU: packets of 1500 bytes .*node {bad[1:]}", host)
        wait_until(
            f"'{host}' has a good leader",
            lambda host=host: f"n{scene.cluster.tool(host, 'leader').stdout.strip()}" in good,  # type: ignore[misc]
            timeout_s=LIMIT_S,
        )
    serve_large(scene, *good)
    for host in scene.lab.nodes:
        assert not re.search(_TIMED_OUT, scene.log(host))


def names_the_mtu(scene: Scene, host: str) -> None:
    """Check that the first finding of `status` is the MTU, and that no repair is about anything else."""

    def findings() -> list[dict[str, str]]:
        answer = json.loads(scene.lab.ctdbctl(host, "--json", "status", "--check", timeout_s=LIMIT_S).stdout)
        found: list[dict[str, str]] = answer["verdict"]["findings"]
        # A node that has never joined is unhealthy, too.
        is_right = all("MTU" in each["repair"] or "just started" in each["text"] for each in found)
        return found if is_right else []

    assert "wrong MTU" in wait_until(f"'{host}' names the MTU", findings, timeout_s=LIMIT_S)[0]["text"]


@pytest.mark.release
def test_a_leader_that_gets_no_large_packets_is_left_out_until_the_repair() -> None:
    with configured() as scene:
        scene = start(scene)
        bad = scene.cluster.leader()
        good = scene.others(bad)
        lose_large(scene.lab, bad, "in")
        store_large(scene, good[0])
        is_left_out(scene, bad)
        generation = scene.generation(good[0])
        names_the_mtu(scene, bad)
        names_the_mtu(scene, good[0])
        assert "wrong MTU" in scene.lab.ctdbctl(good[1], "why", bad[1:], timeout_s=LIMIT_S).stdout
        assert scene.generation(good[0]) == generation
        assert not any("its link is up" in scene.log(host) for host in scene.lab.nodes)
        repair(scene.lab, bad)
        serve_large(scene, *scene.lab.nodes)


@pytest.mark.long
@pytest.mark.parametrize(
    ("role", "ways", "options"),
    [
        ("member", "in", {}),
        ("member", "out", {"secure": True}),
        ("member", "in out", {"ipv6": True}),
        ("leader", "out", {}),
        ("leader", "in out", {"secure": True}),
    ],
    ids=str,
)
def test_the_others_go_on(role: str, ways: str, options: dict[str, Any]) -> None:
    with configured(**options) as scene:
        scene = start(scene)
        bad = scene.cluster.leader() if role == "leader" else scene.others(scene.cluster.leader())[0]
        lose_large(scene.lab, bad, ways)
        store_large(scene, bad if ways == "out" else scene.others(bad)[0])
        is_left_out(scene, bad)
        names_the_mtu(scene, bad)
        repair(scene.lab, bad)
        serve_large(scene, *scene.lab.nodes)


@pytest.mark.long
def test_the_others_go_on_where_udp_is_blocked() -> None:
    with configured() as scene:
        for host in scene.lab.nodes:
            rule(scene.lab, host, "in", "udp dport 4379 drop")
        scene = start(scene)
        bad = scene.cluster.leader()
        lose_large(scene.lab, bad)
        store_large(scene, bad)
        is_left_out(scene, bad)


@pytest.mark.long
@pytest.mark.parametrize(("ways", "secure"), [("in", False), ("out", False), ("in", True)])
def test_a_node_that_starts_with_the_fault_disturbs_no_other(ways: str, secure: bool) -> None:
    with configured(secure=secure) as scene:
        scene = start(scene, "n0", "n1")
        generation = scene.generation("n0")
        lose_large(scene.lab, "n2", ways)
        scene.cluster.start("n2")
        is_left_out(scene, "n2")
        names_the_mtu(scene, "n2")
        assert scene.generation("n0") == generation
        assert not any("its link is up" in scene.log(host) for host in scene.lab.nodes)
        repair(scene.lab, "n2")
        serve_large(scene, *scene.lab.nodes)


@pytest.mark.long
def test_a_host_whose_mtu_is_lowered_gets_new_links_and_stays() -> None:
    with configured() as scene:
        scene = start(scene)
        shell(scene.lab, "n2", "ip link set priv0 mtu 1280")
        for host in ("n0", "n1"):
            store_large(scene, host)
            scene.wait_said("the MTU of 10.77.0.3 has become smaller", host)
        serve_large(scene, *scene.lab.nodes)
        assert not any(re.search(f"wrong MTU|{_TIMED_OUT}", scene.log(host)) for host in scene.lab.nodes)


@pytest.mark.long
@pytest.mark.parametrize("how", ["interface", "clamped_mss", "mtu_probing"])
def test_a_path_on_which_tcp_works_is_no_fault(how: str) -> None:
    with configured() as scene:
        lab = scene.lab
        match how:
            case "interface":
                for host in ("n0", "n1", "n2"):
                    shell(lab, host, f"ip link set priv0 mtu {1280 if host == 'n2' else 1500}")
            case "clamped_mss":
                lose_large(lab, "n2")
                for way in _HOOKS:
                    rule(lab, "n2", way, "tcp flags syn tcp option maxseg size set 900")
            case "mtu_probing":
                rule(lab, "n2", "in", "meta length gt 1200 drop")
                for host in lab.nodes:
                    shell(lab, host, "echo 1 >/proc/sys/net/ipv4/tcp_mtu_probing")
        start(scene)
        serve_large(scene, *lab.nodes)
        assert not any("MTU" in scene.log(host) for host in lab.nodes)


@pytest.mark.long
def test_a_lossy_wan_link_is_no_fault() -> None:
    with configured(remote=["n2"]) as scene:
        scene.lab.delay("n2", 200, jitter_ms=10, loss_percent=5)
        start(scene)
        for _ in range(10):
            serve_large(scene, "n0", "n2")
        assert not any("MTU" in scene.log(host) for host in scene.lab.nodes)


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("older", [("n2",), ("n0", "n1")], ids=["bad_node", "good_nodes"])
def test_ctdbd_gets_no_link_over_such_a_path(older: tuple[str, ...]) -> None:
    with configured(patient=False, priority=True, tolerates_pauses=True) as scene:
        lab = scene.lab
        others = Cluster(lab, "debian")
        clusters = {host: others if host in older else scene.cluster for host in lab.nodes}
        for host, cluster in clusters.items():
            cluster.start(host)

        def serve(*hosts: str) -> None:
            numbers = ",".join(host[1:] for host in hosts)
            for host in hosts:
                healthy = f"ctdb nodestatus {numbers} && ctdb status | grep -q mode:NORMAL"
                stored = f"ctdb attach kept.tdb persistent && ctdb pstore kept.tdb large {host}{_LARGE}"
                lab.wait_for(host, f"{healthy} && {stored}", timeout_s=4 * LIMIT_S)

        serve(*lab.nodes)
        scene = Scene(scene.cluster)
        lose_large(lab, "n2")
        ours = scene.others(*older)
        store_large(scene, ours[0])
        scene.wait_said("wrong MTU", *ours)
        serve("n0", "n1")
        names_the_mtu(scene, ours[0])
        assert not any("its link is up" in scene.log(host) for host in lab.nodes)
        repair(lab, "n2")
        serve(*lab.nodes)


@pytest.mark.long
def test_a_router_that_reports_its_mtu_is_no_fault() -> None:
    with configured(4, members=3) as scene:
        lab, nodes = scene.lab, scene.cluster.hosts
        shell(lab, "n3", "cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 | tee conf/*/send_redirects")
        shell(lab, "n3", "ip route add 10.77.0.3 dev priv0 mtu lock 1200")
        for host in ("n0", "n1"):
            shell(lab, host, "ip route add 10.77.0.3 via 10.77.0.4")
        start(scene, *nodes)
        serve_large(scene, *nodes)
        assert "mtu 1200" in shell(lab, "n0", "ip route get 10.77.0.3 from 10.77.0.1")
        assert not any("MTU" in scene.log(host) for host in nodes)
