# SPDX-License-Identifier: GPL-3.0-or-later
"""A public address on a VLAN of a bond. The node is a guest, since the machine's kernel may lack both."""

from __future__ import annotations

import sys
from contextlib import closing
from functools import partial

import pytest

from ctdbpy.lab import Lab, wait_until
from tests.cluster.guest import Guest
from tests.releases import ROOT

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

#: A guest without hardware support is slow.
LIMIT_S = 300.0
NODE = "10.78.0.150"
PUBLIC = "192.0.2.11"
CLUSTER = f"""
nodes: [{{number: 0, address: {NODE}}}]
addresses: [{{address: {PUBLIC}/24, interfaces: [public]}}]
tunables: {{HeartbeatLimit: 80, StallLimit: 15000, MonitorInterval: 5, EventScriptTimeout: 120}}
settings:
  logging: {{location: "file:/var/log/ctdb/log.ctdb"}}
  legacy: {{realtime scheduling: no}}
"""
#: Two cables lead to a switch, which is also the client.
NETWORK = """
set -e
ip netns add switch
ip -n switch link add ports up type bridge
ip link add name both type bond mode active-backup miimon 100
for number in 0 1; do
    ip link add cable$number type veth peer name port$number netns switch
    ip link set cable$number master both
    ip -n switch link set port$number master ports up
done
ip link set both up
ip link add link both name public up type vlan id 7
ip address add 192.0.2.1/24 dev public
ip -n switch link add link ports name client up type vlan id 7
ip -n switch address add 192.0.2.100/24 dev client
"""


def test_the_address_outlives_one_cable_and_the_node_notices_the_loss_of_both():
    with Lab(nodes=1, clients=0) as lab:
        lab.shell(
            "n0",
            f"""
            rm -rf /etc/ctdb; mkdir -p /etc/ctdbpy /etc/ctdb/events/legacy; cd {ROOT}/eventscripts
            cp functions /etc/ctdb; cp 10.interface.script /etc/ctdb/events/legacy
            printf '%s\\n' CTDBPY_PYTHON={sys.executable} PYTHONPATH={ROOT} >/etc/ctdb/script.options
            """,
        )
        lab.path("n0", "/etc/ctdbpy/cluster.yaml").write_text(CLUSTER)
        with closing(Guest(lab, "n0", NODE)) as guest:
            run = partial(guest.run, timeout_s=LIMIT_S)

            def wait_for(command):
                wait_until(command, lambda: run(f"({command}) &>/dev/null && echo yes; :"), timeout_s=LIMIT_S)

            ping = f"ip netns exec switch ping -c 1 -W 2 {PUBLIC}"
            run(NETWORK)
            guest.start(f"cd / && PYTHONPATH={ROOT} {sys.executable} -m ctdbpy.daemon -i", "daemon")
            try:
                wait_for(f"ctdb nodestatus && {ping}")
                run("ip -n switch link set port0 down")
                wait_for(f"grep cable1 /sys/class/net/both/bonding/active_slave && {ping}")
                run("ctdb ifaces | grep link:up && ctdb nodestatus")
                run("ip -n switch link set port1 down")
                wait_for("ctdb ifaces | grep link:down && ctdb nodestatus | grep UNHEALTHY")
                run("ip -n switch link set port0 up")
                wait_for(f"ctdb nodestatus && {ping}")
            finally:
                print(run("cat /tmp/daemon /var/log/ctdb/log.ctdb", check=False))
