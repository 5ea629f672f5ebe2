# SPDX-License-Identifier: GPL-3.0-or-later
"""Which addresses belong to this host."""

from __future__ import annotations

import subprocess
import sys

import pytest

from ctdbpy.config.parsing.addresses import is_local_address

HERE = ["10.9.0.3", "10.9.0.4", "10.9.0.5", "fd00::3", "fd00::4", "fd00::5", "127.0.0.1", "127.0.0.9", "::1"]
#: Addresses of the same networks, behind the router, and of no network here.
ELSEWHERE = ["10.9.0.1", "10.10.0.1", "192.0.2.1", "fd00::1", "fd01::1", "2001:db8::1"]

# A network namespace with two addresses of one network on an interface, and one on the loopback interface.
HOST = """
    ip link set lo up
    ip link add eth0 type veth peer name other && ip link set other up && ip link set eth0 up
    ip addr add 10.9.0.3/24 dev eth0 && ip addr add 10.9.0.4/24 dev eth0 && ip addr add 10.9.0.5/32 dev lo
    for address in fd00::3/64 fd00::4/64; do ip addr add $address dev eth0 nodad; done
    ip addr add fd00::5/128 dev lo nodad
    ip route add default via 10.9.0.1 && ip -6 route add default via fd00::1
    sysctl -qw net.ipv4.ip_nonlocal_bind=$1 net.ipv6.ip_nonlocal_bind=$1
    exec "$0" -c "$2"
"""
ASK = f"""
from ctdbpy.config.parsing.addresses import is_local_address
print(*(address for address in {HERE + ELSEWHERE} if is_local_address(address)))
"""


@pytest.mark.root("namespaces", "CAP_NET_ADMIN")
@pytest.mark.parametrize("nonlocal_bind", ["0", "1"])
def test_an_address_belongs_to_the_host_if_an_interface_has_it(nonlocal_bind: str) -> None:
    command = ["unshare", "-n", "sh", "-ec", HOST, sys.executable, nonlocal_bind, ASK]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout.split() == HERE


def test_all_addresses_of_a_loopback_network_belong_to_the_host() -> None:
    assert is_local_address("127.0.0.1") and is_local_address("127.99.0.1")
