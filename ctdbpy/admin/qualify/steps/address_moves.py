# SPDX-License-Identifier: GPL-3.0-or-later
"""An unused address that moves from node to node, as public addresses do."""

from __future__ import annotations

import errno
import ipaddress
import select
import socket
import time
from contextlib import suppress
from typing import Final

from ctdbpy.admin.qualify.steps.state import AgentState
from ctdbpy.diagnosis.checks.network import assigned_addresses
from ctdbpy.errors import ProgramError
from ctdbpy.host.ip import netlink
from ctdbpy.host.ip.announcements import Announcer, format_address, pack_address
from ctdbpy.host.ip.duplicate_ip import DuplicateIpDetector
from ctdbpy.programs import run_program
from ctdbpy.waiting import sleep_until

_COMMAND_TIMEOUT_S: Final = 10.0
#: The kernel removes the address by itself after this time, if the worker has not.
_ADDRESS_LIFETIME_S: Final = 60
_ARP_TIMEOUT_S: Final = 0.3
_PROBE_INTERVAL_S: Final = 0.005


def is_taken(_state: AgentState, *, address: str) -> bool:
    """Whether a machine answers for an IPv4 address that this host does not have."""
    link, packed = _link_for(address), pack_address(address.partition("/")[0])
    detector, announcer = DuplicateIpDetector(), Announcer()
    announcer.send_arp_probe(packed, link)
    deadline_s = time.monotonic() + _ARP_TIMEOUT_S
    while (remaining_s := deadline_s - time.monotonic()) > 0:
        ready = select.select([detector], [], [], remaining_s)[0]
        if ready and detector.read(time.monotonic(), {packed: link.name}):
            return True
    return False


def take_address(_state: AgentState, *, address: str) -> None:
    """Put an address on the interface of its network, and announce it once."""
    link = _link_for(address)
    lifetime = ["valid_lft", str(_ADDRESS_LIFETIME_S), "preferred_lft", str(_ADDRESS_LIFETIME_S)]
    _run_ip("add", address, link.name, *lifetime)
    Announcer().announce(time.monotonic(), pack_address(address.partition("/")[0]), link)


def release_address(_state: AgentState, *, address: str) -> None:
    _run_ip("del", address, _link_for(address).name)


def await_answer(_state: AgentState, *, to: str, port: int, limit_s: float) -> float | None:
    """Probe an address until it replies. Returns the seconds, None if it never does."""
    started_s = time.monotonic()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        while (now_s := time.monotonic()) < started_s + limit_s:
            with suppress(OSError):  # While no node has the address, the kernel may report that.
                sock.sendto(bytes(12), (to, port))
                if select.select([sock], [], [], _PROBE_INTERVAL_S)[0]:
                    sock.recv(64)
                    return time.monotonic() - started_s
            sleep_until(now_s + _PROBE_INTERVAL_S)
    return None


def _run_ip(verb: str, address: str, interface: str, *args: str) -> None:
    argv = ["ip", "address", verb, address, "dev", interface, *args]
    try:
        run_program(argv, timeout_s=_COMMAND_TIMEOUT_S, check=True)
    except ProgramError as error:
        raise OSError(0, str(error)) from None


def _link_for(address: str) -> netlink.Link:
    """The interface that has another address of the same network."""
    network = ipaddress.ip_interface(address).network
    for assigned, link in assigned_addresses():
        if ipaddress.ip_address(format_address(assigned)) in network and link.name != "lo":
            return link
    raise OSError(errno.EADDRNOTAVAIL, f"no interface has an address in {network}")
