# SPDX-License-Identifier: GPL-3.0-or-later
"""Addresses, routes and rules of this host, through the program `ip`, and the kernel's network settings."""

from __future__ import annotations

import json
from typing import Any, Final

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import commands
from ctdbpy.waiting import attempts

#: For each route and rule. systemd-networkd removes those of other programs unless they have this protocol.
#: If one is removed all the same, the daemon runs the event `ipreallocated`.
PROTECTED: Final = ("protocol", "kernel")
_TIMEOUT_S: Final = 5.0
#: A failed check moves all addresses of the node. So it waits out a restart of the network or of a port.
_LINK_TIMEOUT_S, _LINK_POLL_S = 5.0, 0.5


def ip(*arguments: str) -> None:
    """Run `ip` with these arguments. Raises ServiceError."""
    commands.run(["ip", *arguments], timeout_s=_TIMEOUT_S)


def try_ip(*arguments: str) -> bool:
    """Run `ip` to remove something.

    Returns whether it was there. Raises ServiceError if `ip` cannot be run.
    """
    return commands.run(["ip", *arguments], timeout_s=_TIMEOUT_S, check=False).status == 0


def query_ip(*arguments: str) -> list[dict[str, Any]]:
    """The objects that `ip -json` prints; none if it fails. Raises ServiceError."""
    output = commands.run(["ip", "-json", *arguments], timeout_s=_TIMEOUT_S, check=False).output
    try:
        rows = json.loads(output or "[]")
    except ValueError:
        raise ServiceError(f"cannot read the output of 'ip -json {' '.join(arguments)}'") from None
    # Some versions print an empty object if there is nothing.
    return [row for row in rows if row]


def set_sysctl(name: str, value: str) -> None:
    """Set a sysctl below net/. Raises ServiceError."""
    commands.run(["sysctl", "-q", "-w", f"net/{name}={value}"], timeout_s=_TIMEOUT_S)


def require_link(interface: str) -> None:
    """Check that an interface has a link, after bringing it up if it is down. Raises ServiceError.

    VLANs and bonds have a link as long as the interfaces below them do.
    """
    flags = None
    for _ in attempts(_LINK_POLL_S, _LINK_TIMEOUT_S):
        flags = _flags(interface)
        if flags is None:
            continue  # A restart of the network deletes VLANs and bonds.
        if "LOWER_UP" in flags:
            return
        if "UP" not in flags:
            ip("link", "set", interface, "up")
    if flags is None:
        raise ServiceError(f"interface '{interface}' does not exist")
    raise ServiceError(f"interface '{interface}' has no link")


def can_route_from(address: str) -> bool:
    """Whether a network interface has the address and is set up, as its routes need. Raises ServiceError."""
    links = query_ip("address", "show", "up", "to", address)
    return any(link.get("ifname") not in (None, "lo") for link in links)


def _flags(interface: str) -> frozenset[str] | None:
    links = query_ip("link", "show", "dev", interface)
    if not links:
        return None
    return frozenset(links[0].get("flags", ()))
