# SPDX-License-Identifier: GPL-3.0-or-later
"""The kernel says which path a packet would take."""

from __future__ import annotations

import subprocess
from contextlib import closing

import pytest

from ctdbpy.host.ip import netlink, stand_in
from ctdbpy.host.ip.announcements import pack_address
from ctdbpy.net.links import second_routes
from ctdbpy.net.links.second_routes import FIRST_PROBE_PORT, SECOND_PROBE_PORT

pytestmark = pytest.mark.root("namespaces", "CAP_NET_ADMIN")


@pytest.mark.parametrize(
    ("family", "private", "second"), [("-4", "10.7.0.", "10.0.0."), ("-6", "fd07::", "fd00::")]
)
def test_without_the_private_subnet_each_probe_stays_on_its_path(ip, family, private, second):
    def gateway(source_port):
        with closing(netlink.Netlink()) as kernel:
            own, other = pack_address(f"{private}1"), pack_address(f"{private}2")
            return netlink.gateway_of(kernel, (own, source_port), (other, 4379))

    stand_in.update(f"{private}1")
    assert gateway(SECOND_PROBE_PORT) is None
    lines = [
        *second_routes.rules("add", f"{private}1", f"{second}1", 4379, [1]),
        *second_routes.routes_to(1, f"{private}2", f"{second}2", has_moved=True),
    ]
    subprocess.run(["ip", family, "-batch", "-"], input="\n".join(lines), text=True, check=True, timeout=60)
    assert gateway(SECOND_PROBE_PORT) == gateway(4379) == pack_address(f"{second}2")
    assert gateway(FIRST_PROBE_PORT) is None
