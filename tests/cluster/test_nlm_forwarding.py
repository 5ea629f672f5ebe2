# SPDX-License-Identifier: GPL-3.0-or-later
"""Lock traffic through forwarders, on a real kernel: what the lock node sees, and its replacement."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path

import pytest

from ctdbpy.lab import Lab
from tests.cluster.address_holder import Talk

ROOT = str(Path(__file__).resolve().parents[2])
ECHO = "tests.cluster.lock_echo"
#: n1's public address, the client, and a private address of n2 that stands for a storage server.
ADDRESSES = {
    4: ("10.78.0.200", "10.78.0.150", "10.77.0.150"),
    6: ("fd00:78::200", "fd00:78::150", "fd00:77::150"),
}
ROUTER = {4: "net.ipv4.ip_forward=1", 6: "net.ipv6.conf.all.forwarding=1"}

both_versions = pytest.mark.parametrize("version", [4, 6])
ipv6_in_long = pytest.mark.parametrize("version", [4, pytest.param(6, marks=pytest.mark.long)])


class Stage:
    """Three nodes with a stand-in for a lock manager each. n1 is the forwarder that the client asks."""

    def __init__(self, lab: Lab, version: int) -> None:
        self.lab = lab
        self.public, self.client, self._storage = ADDRESSES[version]
        self.nodes = [lab.address(host, "private") for host in lab.nodes]
        for host in [*lab.nodes, "c0"]:
            # A namespace inherits some settings of the machine.
            lab.shell(host, "sysctl net.ipv4.ip_forward=0 net.ipv4.conf.all.rp_filter=1")
        suffix, gateway = ("/24", self.nodes[1]) if version == 4 else ("/64 nodad", "fd00:77::2")
        lab.shell("c0", "ip -4 address flush dev pub0")
        for host, interface, address in (
            ("n1", "pub0", self.public),
            ("n1", "priv0", gateway),
            ("c0", "pub0", self.client),
            ("n2", "priv0", self._storage),
        ):
            lab.shell(host, f"ip address replace {address}{suffix} dev {interface}")
        lab.shell("c0", f"ip route add {self._storage} via {self.public}")
        lab.shell("n2", f"ip route add {self.client} via {gateway}")
        self.servers = {host: Talk(lab, host, ECHO, "serve") for host in [*lab.nodes, "c0"]}
        for host, talk in self.servers.items():
            assert talk.hear() == "ready"
            lab.wait_for(host, "! ip address | grep tentative")

    def echo(self, host: str, *words: str) -> str:
        argv = [sys.executable, "-m", ECHO, *words]
        return self.lab.run(host, argv, timeout_s=60, env={"PYTHONPATH": ROOT}).stdout.strip()

    def part(self, host: str, lock_node: str, verb: str = "apply") -> str:
        """Configure a node. With "=" before the lock node's number, only the rules change."""
        return self.echo(host, verb, host[1:], lock_node, self.public, *self.nodes)

    def stop_server(self, host: str) -> None:
        self.servers[host].process.kill()

    def is_routed(self) -> bool:
        """Whether the client reaches the storage server through n1."""
        return (
            self.lab.run("c0", ["ping", "-c1", "-W2", self._storage], timeout_s=30, check=False).returncode
            == 0
        )

    def lock_node(self, number: str) -> None:
        """Make this the lock node on every node."""
        for host in self.lab.nodes:
            self.part(host, number)

    def close(self) -> None:
        for talk in self.servers.values():
            talk.close()


class Asker(Talk):
    """A program that always asks from one port. By default the client asks the forwarder's public address."""

    def __init__(self, stage: Stage, host: str = "c0", *addresses: str) -> None:
        super().__init__(stage.lab, host, ECHO, "ask", *(addresses or [stage.public]), hears=True)
        assert self.hear() == "ready"

    def ask(self, protocol: str) -> str:
        self.say(protocol)
        return self.hear()


@pytest.fixture
def version() -> int:
    return 4


@pytest.fixture
def stage(version: int) -> Iterator[Stage]:
    with Lab(nodes=3, clients=1) as lab:
        stage = Stage(lab, version)
        yield stage
        stage.close()


@pytest.fixture
def asker(stage: Stage) -> Iterator[Asker]:
    stage.lock_node("0")
    asker = Asker(stage)
    yield asker
    asker.close()


@pytest.mark.release
@pytest.mark.parametrize("protocol", ["udp", "tcp"])
@both_versions
def test_the_lock_node_sees_the_client_and_answers_from_the_address_that_was_asked(
    stage: Stage, asker: Asker, protocol: str
) -> None:
    assert asker.ask(protocol) == f"n0 {stage.client}"
    assert asker.ask(protocol) == f"n0 {stage.client}"


@pytest.mark.long
@pytest.mark.parametrize("protocol", ["udp", "tcp"])
@both_versions
def test_a_call_of_the_lock_node_comes_from_the_address_that_the_client_asked(
    stage: Stage, asker: Asker, protocol: str, version: int
) -> None:
    assert asker.ask("udp") == f"n0 {stage.client}"
    back = Asker(
        stage,
        "n0",
        stage.client,
        stage.nodes[0] if version == 4 else f"fd6e:6c6d:4e4c:4d00::{stage.nodes[0]}",
    )
    try:
        assert back.ask(protocol) == f"c0 {stage.public}"
        assert back.ask(protocol) == f"c0 {stage.public}"
    finally:
        back.close()


@pytest.mark.release
@ipv6_in_long
def test_the_lock_node_serves_its_own_clients(stage: Stage, asker: Asker) -> None:
    stage.lock_node("1")
    assert asker.ask("udp") == asker.ask("tcp") == f"n1 {stage.client}"


@pytest.mark.release
@ipv6_in_long
def test_a_new_public_address_leaves_the_connections_to_others_alone(stage: Stage, asker: Asker) -> None:
    new = stage.public.replace("200", "201")
    stage.lab.shell("n1", f"ip address add {new} dev pub0 nodad")
    with closing(Asker(stage, "c0", new)) as early:
        assert early.ask("udp") == f"n1 {stage.client}"
        assert asker.ask("tcp") == f"n0 {stage.client}"
        for host in ("n0", "n1"):
            stage.echo(host, "add", host[1:], "0", f"{stage.public},{new}", *stage.nodes)
            assert "ESTABLISHED" in stage.lab.shell(host, f"conntrack -L --orig-src {stage.client}")
        assert asker.ask("tcp") == early.ask("udp") == f"n0 {stage.client}"


@pytest.mark.long
@both_versions
def test_the_same_client_port_reaches_the_next_lock_node(stage: Stage, asker: Asker) -> None:
    assert asker.ask("udp") == f"n0 {stage.client}"
    stage.part("n2", "2")
    stage.part("n1", "=2")
    assert asker.ask("udp") == f"n0 {stage.client}", "the kernel remembers: with rules alone nothing changes"
    stage.part("n1", "2")
    assert asker.ask("udp") == f"n2 {stage.client}"


@pytest.mark.long
@both_versions
def test_a_connection_to_a_node_that_is_gone_is_reset(stage: Stage, asker: Asker) -> None:
    assert asker.ask("tcp") == f"n0 {stage.client}"
    stage.lab.cut("n0", manner="silent")
    try:
        assert asker.ask("tcp") == "silence"
        stage.part("n2", "2")
        stage.part("n1", "2")
        assert asker.ask("tcp") == "reset"
        assert asker.ask("tcp") == f"n2 {stage.client}"
    finally:
        stage.lab.mend("n0")


@pytest.mark.release
@ipv6_in_long
def test_a_client_connects_again_from_its_port_wherever_its_address_moves(
    stage: Stage, asker: Asker, version: int
) -> None:
    cidr = f"{stage.public}/{24 if version == 4 else 64}"
    stage.lab.shell("n2", f"ip route del {stage.client}")
    assert asker.ask("tcp") == f"n0 {stage.client}"
    for old, new in pairwise(["n1", "n0", "n1", "n2", "n1", "n0", "n2", "n0"]):
        stage.lab.shell(old, f"ip address del {cidr} dev pub0")
        stage.lab.shell(new, f"ip address add {cidr} dev pub0 nodad")
        stage.lab.shell("c0", "ip neighbour flush all")
        stage.echo(new, "tickle", stage.public, stage.client, asker.ask("port"))
        stage.lab.wait_for("c0", "! ss -Htn dport = :599 | grep .", timeout_s=5)
        assert asker.ask("tcp") == "reset"
        assert asker.ask("tcp") == f"n0 {stage.client}", f"from {old} to {new}"


@pytest.mark.long
@both_versions
def test_without_a_lock_node_there_is_no_answer(stage: Stage, asker: Asker) -> None:
    stage.part("n1", "-")
    assert asker.ask("udp") == "silence"


@pytest.mark.long
def test_a_node_that_knows_no_other_nodes_answers_itself(stage: Stage, asker: Asker) -> None:
    assert asker.ask("udp") == f"n0 {stage.client}"
    stage.echo("n0", "apply", "0", "-", stage.public)
    assert asker.ask("udp") == "silence"
    here = Asker(stage, "n0", "127.0.0.1")
    try:
        assert here.ask("udp") == "n0 127.0.0.1"
    finally:
        here.close()


@pytest.mark.long
@both_versions
def test_a_former_lock_node_does_not_serve_late_forwarders(stage: Stage, asker: Asker) -> None:
    stage.part("n0", "2")
    assert asker.ask("udp") == "silence"


# -- the rest of the host -----------------------------------------------------------------------


@both_versions
def test_only_lock_traffic_is_routed(stage: Stage, asker: Asker) -> None:
    assert not stage.is_routed()
    assert asker.ask("tcp") == f"n0 {stage.client}"
    stage.echo("n1", "apply", "0", "-", stage.public)
    assert not stage.is_routed(), "also while the daemon starts again"


@pytest.mark.release
@pytest.mark.parametrize(
    ("version", "setting"),
    [
        (4, ROUTER[4]),
        pytest.param(6, ROUTER[6], marks=pytest.mark.long),
        pytest.param(
            4, "net.ipv4.conf.pub0.forwarding=1 net.ipv4.conf.priv0.forwarding=1", marks=pytest.mark.long
        ),
    ],
)
def test_a_router_goes_on_routing(stage: Stage, setting: str) -> None:
    stage.lab.shell("n1", f"sysctl {setting}")
    stage.part("n1", "0")
    assert stage.is_routed()
    stage.stop_server("n1")
    stage.part("n1", "0", "shutdown")
    assert stage.is_routed()


@pytest.mark.release
@ipv6_in_long
def test_a_node_can_become_a_router_later(stage: Stage, asker: Asker, version: int) -> None:
    stage.lab.shell("n1", f"sysctl {ROUTER[version]}")
    stage.part("n1", "0", "ensure")
    assert stage.is_routed()
    assert asker.ask("tcp") == f"n0 {stage.client}"
    stage.stop_server("n1")
    stage.part("n1", "0", "shutdown")
    assert stage.is_routed()


@pytest.mark.release
@ipv6_in_long
def test_answers_follow_the_routing_table_of_their_public_address(stage: Stage, version: int) -> None:
    ip = f"ip -{version}"
    stage.lab.shell(
        "n1",
        f"""{ip} route add {stage.client} dev priv0
        {ip} route add {stage.client} dev pub0 table 7
        {ip} rule add from {stage.public} pref 100 table 7""",
    )
    for number in "01":
        stage.lock_node(number)
        with closing(Asker(stage)) as asker:
            assert asker.ask("udp") == asker.ask("tcp") == f"n{number} {stage.client}"
    stage.lab.shell("n1", f"{ip} rule del pref 100")
    assert stage.part("n1", "1", "ensure") == ""
    assert "lookup 7" not in stage.lab.shell("n1", f"{ip} rule")


@pytest.mark.long
def test_a_router_does_not_let_clients_reach_the_nodes(stage: Stage) -> None:
    stage.lab.shell("n1", f"sysctl {ROUTER[4]}")
    stage.lab.shell("c0", f"ip route add {stage.nodes[2]} via {stage.public}; ping -c1 -W2 {stage.nodes[2]}")
    stage.part("n1", "0")
    stage.lab.shell("c0", f"! ping -c1 -W2 {stage.nodes[2]}")


@pytest.mark.release
@pytest.mark.parametrize(
    ("script", "is_router"),
    [
        ("printf '#net.ipv4.ip_forward=1\\nnet.ipv4.ip_forward = 0' >/etc/sysctl.conf", False),
        pytest.param("echo 'net.ipv4.ip_forward = 1' >/etc/sysctl.conf", True, marks=pytest.mark.long),
        pytest.param(
            "nft 'table ip vms { chain out { type nat hook postrouting priority 100; masquerade; }; }'",
            True,
            marks=pytest.mark.long,
        ),
    ],
    ids=["host", "sysctl", "nat"],
)
def test_routing_that_release_0_3_has_turned_on_stays_only_on_a_router(
    stage: Stage, script: str, is_router: bool
) -> None:
    left_behind = f"sysctl {ROUTER[4]}; nft 'add table inet ctdb_nlm; add chain inet ctdb_nlm early'"
    stage.lab.shell("n1", f"rm -rf /etc/sysctl.d; {left_behind}; {script}")
    stage.part("n1", "0")
    assert stage.is_routed() == is_router


@pytest.mark.release
@pytest.mark.parametrize("version", [6])
def test_a_forwarder_keeps_and_learns_routes_from_router_advertisements(stage: Stage) -> None:
    has_route = "ip -6 route show default proto ra | grep pub0"
    stage.echo("c0", "advertise")
    stage.lab.wait_for("n1", has_route, timeout_s=10)
    stage.part("n1", "0")
    stage.lab.shell("n1", f"{has_route}; ip -6 route del default")
    stage.echo("c0", "advertise")
    stage.lab.wait_for("n1", has_route, timeout_s=10)


@pytest.mark.release
@ipv6_in_long
def test_nothing_stays_behind_once_the_server_has_stopped(stage: Stage) -> None:
    def settings(host: str) -> str:
        routing = "ip -br address; ip rule; ip -6 rule; ip route show table all"
        return stage.lab.shell(host, f"nft list ruleset; {routing}; sysctl -ar 'ipv[46].conf'")

    before = {host: settings(host) for host in ("n0", "n1")}
    stage.lock_node("0")
    for host in before:
        stage.part(host, "0", "shutdown")
    with closing(Asker(stage)) as asker:
        assert asker.ask("udp") == "silence", "a server that still runs grants no locks"
    for host in before:
        stage.stop_server(host)
        stage.part(host, "0", "shutdown")
        assert settings(host) == before[host]


@pytest.mark.release
def test_systemd_networkd_leaves_the_routes_alone(stage: Stage, asker: Asker) -> None:
    lab = stage.lab
    # networkd would replace the lab's address, and the kernel deletes all routes of an address with it.
    lab.shell("n0", f"ip -4 address flush dev priv0; ip address add {stage.nodes[0]}/24 dev priv0")
    assert stage.part("n0", "0", "ensure") == "restored"
    lab.shell("n0", f"ip rule add fwmark 7 lookup 777; ip route add default via {stage.nodes[1]} table 777")
    lab.shell("n0", "mkdir -p /run/dbus /run/systemd; dbus-daemon --system --fork")
    # With a read-only /sys it does not wait for udev.
    start = "mount -o remount,bind,ro /sys; exec /lib/systemd/systemd-networkd"
    lab.spawn("n0", ["unshare", "--mount", "sh", "-ec", start], lab.path("n0", "/var/log/networkd"))
    lab.wait_for("n0", "grep 'Enumeration completed' /var/log/networkd", timeout_s=30)
    network = f"[Match]\nName=priv0\n[Address]\nAddress={stage.nodes[0]}/24\nBroadcast=no\n"
    lab.path("n0", "/etc/systemd/network/10-private.network").write_text(network)
    lab.wait_for("n0", "networkctl reload", timeout_s=30)
    lab.wait_for("n0", "! (ip rule; ip route show table all) | grep -w 777", timeout_s=30)
    assert asker.ask("tcp") == f"n0 {stage.client}"
    assert stage.part("n0", "0", "ensure") == ""


# -- the probe ----------------------------------------------------------------------------------


@pytest.mark.release
@ipv6_in_long
def test_a_network_that_does_not_pass_lock_traffic_is_reported(
    stage: Stage, asker: Asker, version: int
) -> None:
    ip, own = ("ip", "10.77.0.0/24") if version == 4 else ("ip6", "fd6e:6c6d:4e4c:4d00::/96")
    for host, rule in (
        ("n0", f"{ip} saddr != {own} drop"),
        ("n1", f"{ip} daddr != {own} drop"),
        ("n0", f"{ip} dscp set 0"),
    ):
        assert stage.part("n1", "0", "probe") == ""
        chain = f"type filter hook prerouting priority -500; iif priv0 meta l4proto {{ tcp, udp }} {rule};"
        stage.lab.shell(host, f"nft 'table inet switch {{ chain port {{ {chain} }}; }}'")
        with closing(Asker(stage)) as client:
            assert client.ask("udp") == "silence"
        assert f"no locks by IPv{version}" in stage.part("n1", "0", "probe"), rule
        stage.lab.shell(host, "nft delete table inet switch")


@pytest.mark.long
def test_the_network_is_not_blamed_for_the_lock_node(stage: Stage) -> None:
    stage.part("n1", "0")
    assert stage.part("n1", "0", "probe") == "", "it does not answer probes"
    stage.part("n0", "0")
    stage.stop_server("n0")
    assert stage.part("n1", "0", "probe") == ""
    stage.lab.power_off("n0")
    assert stage.part("n1", "0", "probe") == ""


@pytest.mark.long
@pytest.mark.parametrize("version", [6])
def test_a_private_interface_without_ipv6_is_reported(stage: Stage) -> None:
    stage.lab.shell("n0", "sysctl net.ipv6.conf.priv0.disable_ipv6=1")
    stage.lock_node("0")
    assert "no locks by IPv6" in stage.part("n1", "0", "probe")
