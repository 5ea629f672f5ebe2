# SPDX-License-Identifier: GPL-3.0-or-later
"""Files and databases of Debian's ctdbd are taken over and given back; a firewall rule is named."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster

LIMIT_S = 60.0

#: Debian's file with common changes by administrators, under option names of some years ago.
CONF = """\
# See ctdb.conf(5) for documentation
#
# See ctdb-script.options(5) for documentation about event script
# options

[logging]
\t# Enable logging to syslog
\tlocation = file:/var/log/ctdb/log.ctdb
\tlog level = NOTICE

[cluster]
\t# Shared cluster lock file to avoid split brain.
\trecovery lock = /cluster/.ctdb/lock

[legacy]
\trealtime scheduling = false
"""
DATABASE = "takeover.tdb"
# Debian's scripts ask ethtool whether an interface has a link; it is not installed everywhere.
ETHTOOL = "ethtool () { grep -qs 1 /sys/class/net/$1/carrier && echo Link detected: yes; }\n"


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab(nodes=2, clients=0) as built:
        yield built


def configure(lab: Lab, cluster: Cluster) -> None:
    """Write the files of a cluster from which a node was deleted."""
    cluster.configure()
    for host in lab.nodes:
        etc = lab.path(host, "/etc/ctdb")
        (etc / "ctdb.conf").write_text(CONF)
        (etc / "ctdb.tunables").write_text("# quick starts\nMonitorInterval=2\nRerecoveryTimeout=1\n")
        (etc / "rc.local").write_text(ETHTOOL)
        (etc / "rc.local").chmod(0o755)
        with (etc / "nodes").open("a") as nodes:
            nodes.write("#10.77.0.99\n")


def start(lab: Lab, cluster: Cluster) -> None:
    cluster.up()


def stop(lab: Lab, cluster: Cluster) -> None:
    for host in lab.nodes:
        cluster.stop(host)


def write_values(lab: Lab, cluster: Cluster, who: str) -> None:
    """Each node stores a record of its own."""
    for host in lab.nodes:
        cluster.tool(host, "attach", DATABASE, "persistent")
        cluster.tool(host, "pstore", DATABASE, f"{who}-{host}", f"kept by {who}-{host}")


def check_values(lab: Lab, cluster: Cluster, *writers: str) -> None:
    """Every node has all records."""
    for host in lab.nodes:
        cluster.tool(host, "attach", DATABASE, "persistent")
        for key in (f"{who}-{each}" for who in writers for each in lab.nodes):
            assert cluster.tool(host, "pfetch", DATABASE, key).stdout.strip() == f"kept by {key}"


def check_served(lab: Lab, cluster: Cluster) -> None:
    """The cluster follows its files: the tunable, the nodes, the address."""
    for host in lab.nodes:
        assert cluster.tool(host, "getvar", "MonitorInterval").stdout.split() == ["MonitorInterval", "=", "2"]
        assert cluster.tool(host, "status", "-X").stdout.count("|10.") == 2

    def has_address() -> bool:
        shown = [
            lab.run(host, ["ip", "-br", "address", "show", "pub0"], timeout_s=LIMIT_S) for host in lab.nodes
        ]
        return sum("10.78.0.200/24" in each.stdout for each in shown) == 1

    wait_until("one node has the public address", has_address, timeout_s=LIMIT_S)


def running(lab: Lab, host: str) -> dict[str, str]:
    facts: dict[str, str] = json.loads(
        lab.ctdbctl(host, "--json", "config", "show", "--running", timeout_s=LIMIT_S).stdout
    )
    return facts


@pytest.mark.release
def test_debians_files_and_databases_are_taken_over_and_given_back(lab: Lab) -> None:
    debians = Cluster(lab, "debian", events=True, public_addresses=["10.78.0.200/24"])
    ours = Cluster(lab, "ctdbpy", patient=True)
    configure(lab, debians)
    start(lab, debians)
    write_values(lab, debians, "before")
    check_served(lab, debians)
    stop(lab, debians)

    start(lab, ours)
    check_values(lab, ours, "before")
    check_served(lab, ours)
    write_values(lab, ours, "ours")
    facts = {host: running(lab, host) for host in lab.nodes}
    stop(lab, ours)

    # The same cluster from one file: only the file's place has changed.
    for host in lab.nodes:
        lab.path(host, "/etc/ctdbpy").mkdir()
        made = lab.ctdbctl(host, "config", "import", "-o", "/etc/ctdbpy/cluster.yaml", timeout_s=LIMIT_S)
        assert made.returncode == 0, made.stderr
    start(lab, ours)
    check_values(lab, ours, "before", "ours")
    check_served(lab, ours)
    for host in lab.nodes:
        now = running(lab, host)
        services = {name for name in now if name.startswith("service ")}
        configuration = {facts[host].pop("configuration"), now.pop("configuration").split()[0]}
        assert configuration == {"upstream's files", "cluster.yaml"}
        assert {name: value for name, value in now.items() if name not in services} == facts[host]
        assert "service all CTDB_RPCINFO_LOCALHOST" in services
    assert len({lab.path(host, "/etc/ctdbpy/cluster.yaml").read_text() for host in lab.nodes}) == 1
    stop(lab, ours)

    start(lab, debians)
    check_values(lab, debians, "before", "ours")
    check_served(lab, debians)
    stop(lab, debians)


@pytest.mark.long
def test_a_firewall_rule_between_nodes_is_named(lab: Lab) -> None:
    cluster = Cluster(lab, "ctdbpy", patient=True)
    cluster.configure()
    start(lab, cluster)
    well = lab.ctdbctl("n0", "config", "check", timeout_s=LIMIT_S)
    assert well.returncode == 0, well.stdout
    rules = (
        "table inet guarded { chain input { type filter hook input priority 0; policy accept; "
        "tcp dport 4379 drop; udp dport 4379 drop; }; }\n"
    )
    lab.run("n1", ["nft", "-f", "-"], timeout_s=LIMIT_S, input=rules)

    def is_noticed() -> bool:
        return (
            "node 1: this node has no link to it"
            in lab.ctdbctl("n0", "config", "check", timeout_s=LIMIT_S).stdout
        )

    wait_until("'n0' misses 'n1'", is_noticed, timeout_s=LIMIT_S)
    told = lab.ctdbctl("n0", "config", "check", timeout_s=LIMIT_S)
    assert told.returncode == 1
    address = lab.address("n1", "private")
    assert f"TCP port 4379 of {address} does not answer within 2 s" in told.stdout
    there = lab.ctdbctl("n1", "config", "check", "--local", timeout_s=LIMIT_S)
    assert there.returncode == 1, there.stdout
    for protocol in ("TCP", "UDP"):
        (line,) = [line for line in there.stdout.splitlines() if f"{protocol} port 4379" in line]
        assert "of chain 'inet guarded input' drops it; open it with 'nft insert rule inet guarded" in line
