# SPDX-License-Identifier: GPL-3.0-or-later
"""Addresses, routes, rules and connections outlast the restart of a real network manager."""

from __future__ import annotations

import socket
import subprocess
import time
from contextlib import ExitStack, contextmanager, suppress

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster

pytestmark = pytest.mark.release

ADDRESSES = ("10.78.0.200/24", "10.78.0.201/24", "fd00:78::200/64", "fd00:78::201/64")
OPTIONS = {
    "CTDB_NATGW_NODES": "/etc/ctdb/natgw_nodes",
    "CTDB_NATGW_PRIVATE_NETWORK": "10.77.0.0/24",
    "CTDB_NATGW_PUBLIC_IP": "10.79.0.250/24",
    "CTDB_NATGW_PUBLIC_IFACE": "pub0",
    "CTDB_NATGW_DEFAULT_GATEWAY": "10.79.0.1",
    "CTDB_PER_IP_ROUTING_CONF": "__auto_link_local__",
    "CTDB_PER_IP_ROUTING_RULE_PREF": "100",
    "CTDB_PER_IP_ROUTING_TABLE_ID_LOW": "1000",
    "CTDB_PER_IP_ROUTING_TABLE_ID_HIGH": "9000",
}
STATE = """
    ip -o address show scope global | awk '{ print $2, $4 }'
    ip rule; ip -6 rule
    ip route show table all | grep -E ' via |table ctdb' | sed '/table 4379000[1-9]/d'
    ip route get 10.78.0.99 || true
    ctdb status | grep Generation
    """
PORT = 4001
#: Lets the following commands find the programs that `unpack` has put on a node.
UNPACKED = """
    cd /tmp/unpacked
    export PATH=$PWD/sbin:$PWD/usr/sbin:$PWD/usr/bin:$PATH LD_LIBRARY_PATH=$(echo $PWD/usr/lib/*-linux-gnu)
    """
NETWORK_MANAGER_CONF = (
    "[main]\nplugins=keyfile\ndns=none\nhostname-mode=none\nno-auto-default=*\nauth-polkit=false\n"
)


@pytest.fixture
def lab():
    with Lab(None, 2, 1) as lab:
        cluster = Cluster(
            lab,
            "ctdbpy",
            scripts=("00.ctdb", "10.interface", "11.natgw", "11.routing", "13.per_ip_routing"),
            options=OPTIONS,
            public_addresses=ADDRESSES,
            cluster_file=True,
            secure=True,
            second_path=True,
            tolerates_pauses=True,
        )
        cluster.configure()
        lab.shell("c0", "ip address add fd00:78::101/64 dev pub0 nodad")
        for host in lab.nodes:
            lab.path(host, "/etc/ctdb/natgw_nodes").write_text("10.77.0.1\n10.77.0.2\n")
            lab.path(host, "/etc/ctdb/static-routes").write_text("pub0 10.80.0.0/16 10.78.0.101\n")
        cluster.up()
        cluster.tool("n0", "sync")
        yield lab


@contextmanager
def nothing_lost(lab):
    """After the block, the hosts' networks return to what they were, and clients have their connections."""

    def state():
        return {(host, line) for host in lab.nodes for line in lab.shell(host, STATE).splitlines()}

    with ExitStack() as stack:
        before, connections = state(), []
        for host in lab.nodes:
            with lab.network(host):
                listener = socket.create_server(("", PORT), family=socket.AF_INET6, dualstack_ipv6=True)
            with listener, lab.network("c0"):
                for address in (each for each in ADDRESSES if (host, f"pub0 {each}") in before):
                    client = stack.enter_context(
                        socket.create_connection((address.partition("/")[0], PORT), 60)
                    )
                    connections.append((client, stack.enter_context(listener.accept()[0])))
        assert len(connections) == len(ADDRESSES)
        yield
        for client, server in connections:
            server.sendall(b"x")
            assert client.recv(1) == b"x"
        with suppress(LabError):
            wait_until("all is back", lambda: state() == before, timeout_s=70, pause_s=0.5)
            return
        after = state()
        log = lab.shell("n0", "tail -n 40 /var/log/ctdb/log.ctdb || true")
        pytest.fail(f"lost: {sorted(before - after)}; new: {sorted(after - before)}\n{log}")


def fixed_addresses(lab, host):
    return {"priv0": lab.address(host, "private"), "pub0": lab.address(host)}.items()


def unpack(lab, package, directory):
    """Give the nodes a package and what it needs. Installed, it would manage this machine's network."""
    options = ["--download-only", "--reinstall", "--no-install-recommends", "--yes", "-oDebug::NoLocking=1"]
    download = ["apt-get", "install", *options, f"-oDir::Cache::archives={directory}", package]
    subprocess.run(download, check=True, timeout=180)
    for host in lab.nodes:
        for file in directory.glob("*.deb"):
            subprocess.run(["dpkg-deb", "-x", file, lab.path(host, "/tmp/unpacked")], check=True, timeout=60)


def test_networkd_starts_and_reconfigures(lab):
    for host in lab.nodes:
        for interface, address in fixed_addresses(lab, host):
            text = f"[Match]\nName={interface}\n[Network]\nAddress={address}/24\n"
            lab.path(host, f"/etc/systemd/network/{interface}.network").write_text(text)
        lab.shell(host, "mkdir -p /run/dbus /run/systemd; dbus-daemon --system --fork")
        with nothing_lost(lab):
            # With a read-only /sys it does not wait for udev.
            start = "mount -o remount,bind,ro /sys; exec /lib/systemd/systemd-networkd"
            lab.spawn(host, ["unshare", "--mount", "sh", "-ec", start], lab.path(host, "/tmp/networkd"))
            lab.wait_for(host, "grep 'pub0: Configuring' /tmp/networkd", timeout_s=30)
        with nothing_lost(lab):
            lab.shell(host, "ip address add 10.81.0.1/24 dev pub0")
            lab.wait_for(host, "networkctl reconfigure priv0 pub0", timeout_s=30)
            lab.wait_for(host, "! ip address | grep 10.81.0.1", timeout_s=30)


@pytest.mark.long
def test_ifupdown_restarts(lab, tmp_path):
    unpack(lab, "ifupdown", tmp_path)
    for host in lab.nodes:
        stanzas = (
            f"iface {name} inet static\naddress {each}/24\n" for name, each in fixed_addresses(lab, host)
        )
        lab.path(host, "/tmp/interfaces").write_text("".join(stanzas))
        options = "--force --no-scripts -i /tmp/interfaces priv0 pub0"
        for pause_s in (0, 2):
            with nothing_lost(lab):
                lab.shell(host, f"{UNPACKED} ifdown {options}")
                time.sleep(pause_s)
                lab.shell(host, f"{UNPACKED} ifup {options}")


@pytest.mark.long
def test_networkmanager_reapplies_and_reconnects(lab, tmp_path):
    unpack(lab, "network-manager", tmp_path)
    lab.path("n0", "/tmp/nm.conf").write_text(NETWORK_MANAGER_CONF)
    start = f"""{UNPACKED}
        mkdir -p /run/dbus /etc/dbus-1/system.d /etc/NetworkManager/system-connections
        cp usr/share/dbus-1/system.d/*NetworkManager.conf /etc/dbus-1/system.d
        dbus-daemon --system --fork
        mount -o remount,bind,ro /sys
        mount -t tmpfs none /var/lib
        exec NetworkManager --debug --config /tmp/nm.conf
        """
    lab.spawn("n0", ["unshare", "--mount", "sh", "-ec", start], lab.path("n0", "/tmp/nm.log"))
    lab.wait_for("n0", f"{UNPACKED} cat /tmp/nm.log; nmcli device | grep 'pub0.*connected'", timeout_s=30)
    for name, address in fixed_addresses(lab, "n0"):
        settings = (
            f"ipv4.method manual ipv4.addresses {address}/24 ipv4.route-metric 0 ipv6.method link-local"
        )
        profile = f"con-name lab-{name} type veth ifname {name} veth.peer unused autoconnect no {settings}"
        lab.shell("n0", f"{UNPACKED} nmcli connection add {profile}")
        for command in (f"connection up lab-{name}", f"device reapply {name}", f"connection up lab-{name}"):
            with nothing_lost(lab):
                lab.shell("n0", f"{UNPACKED} nmcli {command}")


def test_removed_rules_and_routes_return(lab):
    for script in ("ip rule del pref 100", "ip rule del pref 8992", "ip route del 10.80.0.0/16"):
        with nothing_lost(lab):
            lab.shell("n0", script)
