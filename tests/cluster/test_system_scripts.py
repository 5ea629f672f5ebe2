# SPDX-License-Identifier: GPL-3.0-or-later
"""System scripts on real nodes: our daemon and Debian's run our scripts, and our daemon runs Debian's."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Iterator

import pytest

from ctdbpy.host.ip import announcements
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster

LIMIT_S = 30.0
ADDRESSES = [f"10.78.0.{number}" for number in range(200, 206)]
GATEWAY = "10.78.0.250"
#: An address behind the client host, which only a default route reaches.
OUTSIDE = "10.99.0.1"
SMALL = "/small"

SCRIPTS = (
    "00.ctdb",
    "01.reclock",
    "05.system",
    "10.interface",
    "11.natgw",
    "11.routing",
    "13.per_ip_routing",
    "95.database",
)
ROUTING = {
    "CTDB_PER_IP_ROUTING_CONF": "__auto_link_local__",
    "CTDB_PER_IP_ROUTING_RULE_PREF": "100",
    "CTDB_PER_IP_ROUTING_TABLE_ID_LOW": "1000",
    "CTDB_PER_IP_ROUTING_TABLE_ID_HIGH": "9000",
}


class Nodes:
    """A cluster with our scripts.

    Each node has a small file system, and there is a network behind the client host.
    """

    def __init__(self, lab: Lab, flavour: str) -> None:
        self.lab = lab
        options = {
            "CTDB_MONITOR_FILESYSTEM_USAGE": f"{SMALL}:60:80",
            "CTDB_NATGW_NODES": "/etc/ctdb/natgw_nodes",
            "CTDB_NATGW_PRIVATE_NETWORK": "10.77.0.0/24",
            "CTDB_NATGW_PUBLIC_IP": f"{GATEWAY}/24",
            "CTDB_NATGW_PUBLIC_IFACE": "pub0",
            "CTDB_NATGW_DEFAULT_GATEWAY": lab.address("c0"),
            "CTDB_PERSISTENT_DB_BACKUP_DIR": "/cluster/backups",
            **ROUTING,
        }
        self.cluster = Cluster(
            lab,
            flavour,
            scripts=SCRIPTS,
            options=options,
            public_addresses=[f"{address}/24" for address in ADDRESSES],
            tunables={"MonitorInterval": 1},
            patient=True,
        )

    def begin(self) -> None:
        self.cluster.configure()
        self.sh("c0", f"ip addr add {OUTSIDE}/32 dev lo")
        for host in self.lab.nodes:
            self.start(host)
        self.cluster.wait_healthy()
        wait_until(
            "every address is on a host", lambda: self.all_hosted() == set(ADDRESSES), timeout_s=LIMIT_S
        )

    def start(self, host: str) -> None:
        members = "".join(f"{self.lab.address(node, 'private')}\n" for node in self.lab.nodes)
        self.lab.path(host, "/etc/ctdb/natgw_nodes").write_text(members)
        self.sh(host, f"mkdir -p {SMALL} && mount -t tmpfs -o size=1m small {SMALL}")
        self.cluster.start(host)

    def sh(self, host: str, text: str, *, check: bool = True) -> str:
        return self.lab.run(host, ["sh", "-c", text], timeout_s=LIMIT_S, check=check).stdout

    def on_host(self, host: str) -> set[str]:
        """The addresses that a host's public interface carries."""
        said = self.sh(host, "ip -o -4 addr show dev pub0")
        return {word.partition("/")[0] for word in said.split()} & {*ADDRESSES, GATEWAY}

    def all_hosted(self) -> set[str]:
        return set.union(*(self.on_host(host) for host in self.lab.nodes)) & set(ADDRESSES)

    def routed(self, host: str) -> set[str]:
        """The addresses that have a rule, and a table with routes."""
        rules = self.sh(host, "ip rule show pref 100").splitlines()
        found = {rule.split()[2] for rule in rules}
        return {
            address
            for address in found
            if "10.78.0.0/24 dev pub0" in self.sh(host, f"ip route show table ctdb.{address}", check=False)
        }

    def are_routes_right(self) -> bool:
        return all(self.routed(host) == self.on_host(host) - {GATEWAY} for host in self.lab.nodes)


@pytest.fixture
def nodes() -> Iterator[Nodes]:
    with Lab(nodes=3, clients=1) as lab:
        nodes = Nodes(lab, "ctdbpy")
        nodes.begin()
        yield nodes


@pytest.mark.long
def test_a_full_file_system_makes_unhealthy_until_there_is_room(nodes: Nodes) -> None:
    nodes.sh("n1", f"head -c 900k /dev/zero >{SMALL}/much")
    reason = f"file system '{SMALL}' is at "
    wait_until(
        "n1 is unhealthy",
        lambda: nodes.cluster.tool("n0", "nodestatus", "1", check=False).returncode != 0,
        timeout_s=LIMIT_S,
    )
    assert reason in nodes.cluster.tool("n1", "scriptstatus").stdout
    wait_until("its addresses are with others", lambda: not nodes.on_host("n1"), timeout_s=LIMIT_S)
    # A node without public addresses still reaches the outside.
    assert "1 received" in nodes.sh("n1", f"ping -c 1 -W 20 {OUTSIDE}")
    nodes.sh("n1", f"rm {SMALL}/much")
    nodes.cluster.wait_healthy()
    wait_until("addresses are back", lambda: bool(nodes.on_host("n1")), timeout_s=LIMIT_S)


_LISTEN = """
import socket
with socket.create_server(("0.0.0.0", 4001)) as listener:
    connection, _ = listener.accept()
    try:
        connection.recv(1)
    except OSError as error:
        print(error.strerror)
"""
_CONNECT = """
import socket, sys
with socket.create_connection((sys.argv[1], 4001), 20) as connection:
    print("open")
    connection.settimeout(None)
    connection.recv(1)
"""


def check_a_connection_is_tickled_and_ended(nodes: Nodes, host: str, address: str) -> None:
    """After update_tickles the daemon knows of a connection. When its address leaves, both ends are reset."""
    lab = nodes.lab
    heard, said = lab.path(host, "/tmp/heard"), lab.path("c0", "/tmp/said")
    lab.spawn(host, [sys.executable, "-u", "-c", _LISTEN], heard)
    wait_until("it listens", lambda: ":4001" in nodes.sh(host, "ss -Htln"), timeout_s=LIMIT_S)
    lab.spawn("c0", [sys.executable, "-u", "-c", _CONNECT, address], said)
    wait_until("a client is connected", lambda: "open" in said.read_text(), timeout_s=LIMIT_S)
    base = "CTDB_BASE=/etc/ctdb; . /etc/ctdb/functions; load_script_options"
    nodes.sh(host, f"{base}; update_tickles 4001")
    tickles = f"ctdb -X gettickles {address} 4001 | tail -n +2 | cut -d'|' -f 2,4,5"
    assert nodes.sh(host, tickles) == f"{lab.address('c0')}|{address}|4001\n"
    nodes.cluster.tool(host, "disable")
    wait_until("the address is gone", lambda: address not in nodes.on_host(host), timeout_s=LIMIT_S)
    wait_until("the connection is ended", lambda: heard.read_text() != "", timeout_s=LIMIT_S)


@pytest.mark.long
def test_connections_are_tickled_and_ended(nodes: Nodes) -> None:
    check_a_connection_is_tickled_and_ended(nodes, "n2", min(nodes.on_host("n2") & set(ADDRESSES)))
    nodes.cluster.tool("n2", "enable")
    nodes.cluster.wait_healthy()


@pytest.mark.long
def test_a_client_of_any_port_is_woken_after_a_power_loss(nodes: Nodes) -> None:
    lab, address = nodes.lab, min(nodes.on_host("n2") & set(ADDRESSES))
    nodes.cluster.tool("n2", "setvar", "TickleUpdateInterval", "1")
    said = lab.path("c0", "/tmp/said")
    lab.spawn("n2", [sys.executable, "-u", "-c", _LISTEN], lab.path("n2", "/tmp/heard"))
    wait_until("it listens", lambda: ":4001" in nodes.sh("n2", "ss -Htln"), timeout_s=LIMIT_S)
    lab.spawn("c0", [sys.executable, "-u", "-c", _CONNECT, address], said)
    wait_until(
        "the other nodes know the connection",
        lambda: all(
            ":4001" in nodes.cluster.tool(host, "gettickles", address).stdout for host in ("n0", "n1")
        ),
        timeout_s=2 * LIMIT_S,
    )
    lab.power_off("n2")
    wait_until("the client is reset", lambda: "ConnectionResetError" in said.read_text(), timeout_s=LIMIT_S)


@pytest.mark.long
def test_routes_move_with_their_address(nodes: Nodes) -> None:
    wait_until("each address has its routes", nodes.are_routes_right, timeout_s=LIMIT_S)
    address = min(nodes.on_host("n1") & set(ADDRESSES))
    nodes.cluster.tool("n0", "moveip", address, "2")
    wait_until(f"{address} has its routes on n2", lambda: address in nodes.routed("n2"), timeout_s=LIMIT_S)
    wait_until("n1 has forgotten it", lambda: address not in nodes.routed("n1"), timeout_s=LIMIT_S)
    assert f"ctdb.{address}" in nodes.lab.path("n2", "/etc/iproute2/rt_tables").read_text()


@pytest.mark.long
def test_addresses_get_their_routes_again_after_a_flush(nodes: Nodes) -> None:
    """Network managers flush interfaces."""
    wait_until("each address has its routes", nodes.are_routes_right, timeout_s=LIMIT_S)
    nodes.sh("n1", "ip addr flush dev pub0")
    wait_until("the addresses are back", lambda: nodes.all_hosted() == set(ADDRESSES), timeout_s=LIMIT_S)
    wait_until("each has its routes again", nodes.are_routes_right, timeout_s=LIMIT_S)
    assert nodes.routed("n1")


@pytest.mark.long
def test_the_leader_has_made_a_backup(nodes: Nodes) -> None:
    def backups() -> list[str]:
        return nodes.sh("n0", "ls /cluster/backups/*.tar.gz", check=False).split()

    wait_until("there is a backup", lambda: bool(backups()), timeout_s=LIMIT_S)
    nodes.sh("n0", f"cd /tmp && tar xzf {backups()[0]} && ctdb restoredb ctdb.tdb.backup ctdb.tdb")


@pytest.mark.release
def test_the_nat_gateway_moves_when_its_node_dies(nodes: Nodes) -> None:
    assert nodes.sh("n2", "ctdb natgw leader") == "0 10.77.0.1\n"
    wait_until("n0 is the gateway", lambda: GATEWAY in nodes.on_host("n0"), timeout_s=LIMIT_S)
    # The address is not the script's last step, and n2 runs its own script. `sync` waits for all of them.
    nodes.cluster.tool("n0", "sync")
    assert "default via 10.77.0.1 dev priv0 proto kernel metric 10" in nodes.sh("n2", "ip route show")
    # From the private address, which no host outside knows, so the answer proves the gateway.
    ping = f"ping -c 1 -W 20 -I 10.77.0.3 {OUTSIDE}"
    assert "1 received" in nodes.sh("n2", ping)
    nodes.lab.wait_for("n0", "pgrep -f '^ctdbpy job watch-address'")
    for _ in range(5):  # Health checks are too rare to restore the table each time.
        nodes.sh("n0", "nft flush ruleset; sleep 1; nft list tables | grep ctdbpy_natgw")
    assert "1 received" in nodes.sh("n2", ping)
    nodes.lab.power_off("n0")
    wait_until("n1 is the gateway", lambda: GATEWAY in nodes.on_host("n1"), timeout_s=LIMIT_S)
    wait_until(
        "n2 goes out by way of n1",
        lambda: "default via 10.77.0.2" in nodes.sh("n2", "ip route show"),
        timeout_s=LIMIT_S,
    )
    # Both nodes run their scripts at the same time, so n2 may know the way before n1 has its own route.
    wait_until(
        "the new gateway forwards",
        lambda: "1 received" in nodes.sh("n2", ping, check=False),
        timeout_s=LIMIT_S,
    )


@pytest.mark.long
def test_debians_daemon_runs_our_scripts() -> None:
    with Lab(nodes=1, clients=1) as lab:
        node = Nodes(lab, "debian")
        node.begin()
        wait_until("each address has its routes", node.are_routes_right, timeout_s=LIMIT_S)
        for event in ("init", "setup", "startup", "ipreallocated", "monitor"):
            said = node.cluster.tool("n0", "scriptstatus", event).stdout
            assert [line.split()[1] for line in said.splitlines()] == ["OK"] * len(SCRIPTS), said
        lab.wait_for("n0", "pgrep -x ctdbpy-agent && pgrep -f '^ctdbpy job watch-address'")
        check_a_connection_is_tickled_and_ended(node, "n0", ADDRESSES[0])
        wait_until("no address has a rule", lambda: not node.routed("n0"), timeout_s=LIMIT_S)
        node.cluster.stop("n0")
        lab.wait_for("n0", "! pgrep -x ctdbpy-agent")
        assert GATEWAY not in node.on_host("n0")


@pytest.mark.release
def test_debians_scripts_run_with_our_functions() -> None:
    """Like scripts of administrators that were written for upstream's functions."""
    debians = ("00.ctdb", "01.reclock", "05.system", "10.interface", "13.per_ip_routing")
    with Lab(nodes=1, clients=0) as lab:
        cluster = Cluster(
            lab,
            "ctdbpy",
            events=True,
            scripts=["95.database"],
            options=ROUTING,
            patient=True,
            public_addresses=[f"{address}/24" for address in ADDRESSES],
        )
        cluster.configure()
        name = "13.per_ip_routing.script"
        link = ["ln", "-s", f"/usr/share/ctdb/events/legacy/{name}", f"/etc/ctdb/events/legacy/{name}"]
        lab.run("n0", link, timeout_s=LIMIT_S)
        cluster.start("n0")
        cluster.wait_healthy()

        def rules() -> int:
            said = lab.run("n0", ["ip", "rule", "show", "pref", "100"], timeout_s=LIMIT_S).stdout
            return len(said.splitlines())

        wait_until("each address has its rule", lambda: rules() == len(ADDRESSES), timeout_s=LIMIT_S)
        for event in ("init", "setup", "startup", "monitor"):
            said = cluster.tool("n0", "scriptstatus", event).stdout
            words = [line.split() for line in said.splitlines() if line[:1].isdigit()]
            assert [tuple(each[:2]) for each in words] == [
                (script, "OK") for script in (*debians, "95.database")
            ]
        cluster.stop("n0")
        assert rules() == 0


def wait_for_first_gateway(nodes: Nodes) -> None:
    lab = nodes.lab
    # Another node may have been healthy first, and so the gateway.
    nodes.cluster.tool("n0", "sync")
    wait_until(
        "only n0 is the gateway",
        lambda: [host for host in lab.nodes if GATEWAY in nodes.on_host(host)] == ["n0"],
        timeout_s=LIMIT_S,
    )
    lab.wait_for("n0", "ss -H --packet | grep -q arp:pub0; pgrep -f '[w]atch-address'")


@pytest.mark.release
def test_a_serving_nat_gateway_keeps_and_defends_its_address(nodes: Nodes) -> None:
    """Its predecessor still repeats its announcement after it has given the address up."""
    lab = nodes.lab
    wait_for_first_gateway(nodes)
    lab.spawn("n0", ["ip", "-o", "monitor", "address"], changes := lab.path("n0", "/tmp/changes"))
    lab.shell("c0", f"ip neighbour replace {GATEWAY} dev pub0 lladdr 02:00:00:00:00:01 nud stale")
    nodes.cluster.tool("n1", "gratarp", GATEWAY, "pub0")
    time.sleep(announcements.REPEATS * announcements.INTERVAL_S)
    own = nodes.sh("n0", "cat /sys/class/net/pub0/address").strip()
    lab.wait_for("c0", f"ip neighbour show {GATEWAY} | grep {own}", timeout_s=8)
    assert not re.search(f"Deleted.* {GATEWAY}/", changes.read_text())


@pytest.mark.long
@pytest.mark.parametrize("fault", ["cut", "killed"])
def test_a_lost_nat_gateway_leaves_the_address_to_its_successor(nodes: Nodes, fault: str) -> None:
    lab = nodes.lab
    wait_for_first_gateway(nodes)
    if fault == "cut":
        lab.cut("n0", "private", manner="silent")
    else:
        nodes.cluster.kill("n0")
    wait_until("n1 is the gateway", lambda: GATEWAY in nodes.on_host("n1"), timeout_s=3 * LIMIT_S)
    wait_until("n0 has given way", lambda: GATEWAY not in nodes.on_host("n0"), timeout_s=8)
    if fault == "cut":
        lab.mend("n0")
        wait_until("n0 is the gateway", lambda: GATEWAY in nodes.on_host("n0"), timeout_s=3 * LIMIT_S)
        lab.wait_for("n2", f"ping -c 1 -W 1 -I 10.77.0.3 {OUTSIDE}", timeout_s=15)
