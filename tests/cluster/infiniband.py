# SPDX-License-Identifier: GPL-3.0-or-later
"""Announces addresses on an interface that the kernel takes for InfiniBand, and prints the sent packets in
hex.

Started in a network namespace of its own.
"""

from __future__ import annotations

import fcntl
import os
import struct
import subprocess
from dataclasses import replace
from typing import Final

from ctdbpy.host.ip import netlink, raw_packets
from ctdbpy.host.ip.announcements import Announcer, pack_address

CARD: Final = bytes.fromhex("80000208fe80000000000000f452140300be8f71")
BROADCAST: Final = bytes.fromhex("00ffffffff12401bffff000000000000ffffffff")

_TUNSETIFF: Final = 0x400454CA
_TUNSETLINK: Final = 0x400454CD
_TAP_WITHOUT_HEADER: Final = 0x0002 | 0x1000


def main() -> None:
    tap = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH", b"ib0", _TAP_WITHOUT_HEADER))
    fcntl.ioctl(tap, _TUNSETLINK, raw_packets.INFINIBAND)
    subprocess.run(["sysctl", "-qw", "net.ipv6.conf.ib0.disable_ipv6=1"], check=True)
    subprocess.run(["ip", "link", "set", "ib0", "up"], check=True)
    (link,) = (each for each in netlink.links(netlink.Netlink()).values() if each.name == "ib0")
    assert link.hardware == raw_packets.INFINIBAND
    # A tap has no hardware address of this length. Everything else is the interface's own.
    link = replace(link, hardware_address=CARD, broadcast=BROADCAST)
    announcer = Announcer()
    for address in ("10.9.0.3", "fd00::3"):
        assert announcer.announce(0.0, pack_address(address), link) == ""
    while True:
        try:
            print(os.read(tap, 2048).hex())
        except BlockingIOError:
            return


if __name__ == "__main__":
    main()
