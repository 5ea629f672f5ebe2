# SPDX-License-Identifier: GPL-3.0-or-later
"""Removes the address of a NAT gateway or an LVS director as soon as its successor announces it.

A node that is cut off, or whose daemon was killed, runs no events, so a job of the agent listens. The end of
the lease is no reason to remove the address: there may be no successor, and the nodes may need the gateway to
reach their arbiter or a fence device.

A node that serves defends the address instead, because its predecessor's announcements may still be repeated.

Source: RFC 5227, 2.3 and 2.4.
"""

from __future__ import annotations

import math
import socket
import struct
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.errors import ClientError, ServiceError
from ctdbpy.host.ip.table_watch import RulesetEvents
from ctdbpy.runtime import checks, commands, ctdb_tool, jobs, state
from ctdbpy.runtime.node import Node
from ctdbpy.servers.network.subject import WATCH_ADDRESS
from ctdbpy.waiting import readable

_ETH_P_ARP: Final = 0x0806
#: The sender's hardware address and IP address, and the target's IP address.
_ARP: Final = struct.Struct("8x6s4s6x4s")
_INTERVAL_S: Final = 5.0
#: The daemon repeats an announcement, so one call also answers what is heard in this time.
_DEFENCE_S: Final = 1.0
_DAEMON_TIMEOUT_S: Final = 1.0
_IP_TIMEOUT_S: Final = 30.0


def ensure_watcher(node: Node, address: str, device: str, interface: str) -> None:
    """address: with its mask. device: the interface that has it. interface: where to listen."""
    jobs.follow(node, WATCH_ADDRESS, address, device, interface)


def has_left(node: Node, address: str) -> bool:
    """Whether an address that was watched is no longer on this host."""
    return _lock_file(node, address).exists() and not is_local_address(address.partition("/")[0])


def watch(node: Node, address: str, device: str, interface: str, restore_rules: Callable[[], None]) -> None:
    """Listen until the address has left. Raises OSError or ServiceError.

    restore_rules: is called when nftables have changed.
    """
    host = address.partition("/")[0]
    # Only a gateway's or director's address has a lifetime.
    show = ["ip", "-o", "addr", "show", "dev", device, "to", host, "dynamic"]
    with (
        suppress(BlockingIOError),  # A watcher from before an upgrade still runs.
        checks.locked(_lock_file(node, address), blocking=False),
        socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as listener,
        closing(RulesetEvents()) as ruleset,
    ):
        listener.bind((interface, _ETH_P_ARP))
        restore_rules()
        is_announced, is_replaced, defended_s = False, False, -math.inf
        while commands.run(show, timeout_s=_IP_TIMEOUT_S).output.strip():
            if is_replaced:
                commands.run(["ip", "addr", "del", address, "dev", device], timeout_s=_IP_TIMEOUT_S)
            elif is_announced and time.monotonic() - defended_s > _DEFENCE_S:
                defended_s = time.monotonic()
                with suppress(ServiceError):  # Neighbours repeat their ARP requests anyway.
                    ctdb_tool.run(node, "gratarp", host, interface)
            is_announced = _hears_announcement(listener, socket.inet_aton(host), ruleset, restore_rules)
            is_replaced = is_announced and not _serves(node)


def _hears_announcement(
    listener: socket.socket, address: bytes, ruleset: RulesetEvents, restore_rules: Callable[[], None]
) -> bool:
    until_s = time.monotonic() + _INTERVAL_S
    while (left_s := until_s - time.monotonic()) > 0:
        ready = readable([listener, *ruleset.sockets], left_s)
        if ruleset.drain():
            restore_rules()
        if listener not in ready:
            continue
        with suppress(OSError, struct.error):  # The interface is down, or the packet is too short.
            hardware, sender, target = _ARP.unpack(listener.recv(_ARP.size))
            if sender == target == address and hardware != listener.getsockname()[4]:
                return True
    return False


def _serves(node: Node) -> bool:
    """If so, events decide on the address. After a mere recovery, `ipreallocated` puts it back."""
    from ctdbpy.wire.constants import RecoveryMode
    from ctdbpy.wire.controls import Control

    try:
        with node.connect(timeout_s=_DAEMON_TIMEOUT_S) as daemon:
            return daemon.control(Control.GET_RECMODE).status == RecoveryMode.NORMAL
    except ClientError:
        return False


def _lock_file(node: Node, address: str) -> Path:
    return node.state_dir(state.PERSISTENT_DIR) / f"{address.partition('/')[0]}.watch"
