# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps a node's private address usable while its interface lacks it.

systemd-networkd and NetworkManager remove their addresses when an interface loses its carrier. That is when
the second path needs the private address. So a stand-in is put on the loopback interface. On the address's
own interface it would be in its owner's way: ifup(8) fails if the address exists.

Source: docs/decisions/036.
"""

from __future__ import annotations

from contextlib import closing
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip import netlink
from ctdbpy.host.ip.announcements import pack_address

#: Tells a stand-in, also that of a killed daemon, from an address that the site has put on that interface.
METRIC: Final = 43790000


def update(address: str) -> None:
    """Add the stand-in if the host lacks the address, and remove it if that is back. Raises HostError."""
    _change(address, may_exist=True)


def remove(address: str) -> None:
    """Remove the stand-in, if there is one. Raises HostError."""
    _change(address, may_exist=False)


def _change(address: str, *, may_exist: bool) -> None:
    packed = pack_address(address)
    stand_in = netlink.InterfaceAddress(packed, 8 * len(packed), netlink.LOOPBACK_INDEX, metric=METRIC)
    try:
        with closing(netlink.Netlink()) as kernel:
            found = [each for each in netlink.addresses(kernel) if each.address == packed]
            exists = any(each.metric == METRIC for each in found)
            has_original = any(each.metric != METRIC and not each.is_tentative for each in found)
            is_needed = may_exist and not has_original
            if is_needed and not exists:
                netlink.add_address(kernel, stand_in, is_deprecated=len(packed) == 16, has_host_scope=True)
            elif exists and not is_needed:
                netlink.delete_address(kernel, stand_in)
    except OSError as error:
        raise HostError(f"cannot change '{address}' on the loopback interface: {error.strerror}") from error
