# SPDX-License-Identifier: GPL-3.0-or-later
"""What other programs do to the host's network, on a real kernel."""

from __future__ import annotations

from contextlib import closing
from itertools import chain

import pytest

from ctdbpy.host.ip.addresses import HostAddresses
from ctdbpy.host.ip.announcements import pack_address
from ctdbpy.host.ip.foreign_changes import ForeignChangeWatch
from ctdbpy.lab import wait_until

pytestmark = pytest.mark.root("namespaces", "CAP_NET_ADMIN")


@pytest.fixture
def host(ip):
    with closing(HostAddresses(print)) as host:
        yield host


@pytest.fixture
def watch(host):
    present = chain.from_iterable(host.snapshot().addresses.values())
    with closing(ForeignChangeWatch(present, host.managed)) as watch:
        yield watch


@pytest.mark.parametrize(
    "lines",
    [
        ("address del 10.0.0.1/24 dev eth0", "address add 10.0.0.1/24 dev eth0"),
        ("link set eth0 down", "link set eth0 up"),
        ("route add default via 10.0.0.9 protocol kernel", "route del default"),
        ("route add fd01::/64 dev eth0 table 1000 protocol kernel", "route del fd01::/64 table 1000"),
        ("rule add pref 100 table 1000 protocol kernel", "rule del pref 100"),
    ],
)
def test_a_change_that_may_cost_routes_is_noticed(ip, watch, lines):
    ip(*lines)
    assert watch.read().affects_routes


def test_failovers_renewals_containers_and_routing_daemons_are_ignored(ip, host, watch):
    for address, prefix in (("10.1.0.7", 24), ("fd01::7", 64)):
        host.probe(pack_address(address), "eth0")
        host.add(pack_address(address), prefix, "eth0", ())
        host.remove(pack_address(address))
    ip("address change 10.0.0.1/24 dev eth0 valid_lft 99 preferred_lft 99")
    ip("link add veth0 up type veth peer veth1", "link set veth1 up", "link del veth0")
    ip("route add 10.9.0.0/24 via 10.0.0.9 protocol bgp", "route del 10.9.0.0/24")
    assert not watch.read().affects_routes


@pytest.mark.parametrize(("subnet", "prefix", "flag"), [("10.0.0.", 24, ""), ("fd00::", 64, "nodad")])
def test_a_fixed_address_that_returns_is_the_source_of_connections_again(
    ip, host, watch, subnet, prefix, flag
):
    ip("address flush eth0")
    host.drain_events()
    public = [pack_address(f"{subnet}{number}") for number in (11, 12)]
    for address in public:
        host.add(address, prefix, "eth0", public)
    ip(f"route add default via {subnet}99 src {subnet}11 table 7")
    ip(f"address add {subnet}1/{prefix} dev eth0 {flag}")
    (fixed,) = wait_until("the address is reported", lambda: watch.read().new_addresses, timeout_s=30)
    host.yield_to(fixed, public)
    assert f"src {subnet}1 " in ip(f"route get {subnet}10")
    assert ip("address show eth0").count("secondary" if prefix == 24 else "deprecated") == len(public)
    assert f"via {subnet}99 dev eth0 table 7 src {subnet}11" in ip("route show table all")
    assert {each.prefix for address in public for each in host.snapshot().addresses[address]} == {prefix}
    assert not watch.read().affects_routes
