# SPDX-License-Identifier: GPL-3.0-or-later
"""The private address stays usable while its interface lacks it."""

from __future__ import annotations

import pytest

from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.host.ip import stand_in
from ctdbpy.lab import wait_until

pytestmark = pytest.mark.root("namespaces", "CAP_NET_ADMIN")


@pytest.mark.parametrize(("address", "rest"), [("10.0.0.1", "24 dev eth0"), ("fd00::1", "64 dev eth0 nodad")])
def test_a_stand_in_exists_only_while_the_address_is_missing(ip, address, rest):
    stand_in.update(address)
    assert address not in ip("address show lo")
    ip("address flush eth0")
    for _ in range(2):
        stand_in.update(address)
        wait_until("the address is usable", lambda: is_local_address(address), timeout_s=30)
    ip(f"address add {address}/{rest}")
    wait_until("the address is ready", lambda: not ip("address show eth0 tentative"), timeout_s=30)
    stand_in.update(address)
    assert address not in ip("address show lo")


def test_a_sites_own_address_on_the_loopback_interface_stays(ip):
    ip("address add 10.0.0.1/32 dev lo")
    stand_in.update("10.0.0.1")
    stand_in.remove("10.0.0.1")
    assert "10.0.0.1" in ip("address show lo")
