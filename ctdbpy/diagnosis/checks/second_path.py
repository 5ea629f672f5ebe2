# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds out whether this host can have a second path to the other nodes. It needs no daemon."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import closing, suppress
from ipaddress import ip_address

from ctdbpy.diagnosis.checks.network import CONNECT_TIMEOUT_S, firewall_problems
from ctdbpy.errors import HostError
from ctdbpy.host.ip import netlink


def fixed_addresses(private_address: str) -> list[str]:
    """Those of this host on other interfaces than the private one, with its IP version. Raises HostError."""
    private = ip_address(private_address)
    try:
        with closing(netlink.Netlink()) as kernel:
            used = {each.index for each in netlink.addresses(kernel) if each.address == private.packed}
            fixed = netlink.addresses(kernel, only_fixed=True)
    except OSError as error:
        raise HostError(f"cannot list the host's addresses: {error.strerror}") from error
    found = (
        ip_address(each.address)
        for each in fixed
        if each.index not in used and each.metric != netlink.KEPT_METRIC
    )
    return [str(e) for e in found if e.version == private.version and not (e.is_loopback or e.is_link_local)]


def find_obstacle(private_address: str, addresses: Mapping[str, str], port: int) -> str:
    """Why the path would not work from this host, or "". addresses: the second ones, by the private ones.

    A connection from the private address to a second one meets the path's source filters and firewalls.
    Raises HostError.
    """
    own = addresses[private_address]
    if own not in fixed_addresses(private_address):
        return f"{own} is not a fixed address"
    others = {private: second for private, second in addresses.items() if private != private_address}
    with suppress(HostError):  # The connections show most of what a firewall would do.
        if firewall_problems(port, own, list(others)):
            return f"the firewall does not admit the nodes' private addresses and port {port} at {own}"
    for second in others.values():
        try:
            socket.create_connection((second, port), CONNECT_TIMEOUT_S, (private_address, 0)).close()
        except ConnectionRefusedError:
            continue  # No daemon listens there.
        except OSError:
            return f"{second} does not answer {private_address}, as with a firewall or a strict rp_filter"
    return ""
