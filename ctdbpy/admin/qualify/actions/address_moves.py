# SPDX-License-Identifier: GPL-3.0-or-later
"""An unused address that moves from node to node, as public addresses do."""

from __future__ import annotations

import errno
import ipaddress
import select
import socket
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from ctdbpy.admin.qualify.actions.state import State
from ctdbpy.host.ip import netlink
from ctdbpy.host.ip.announcements import Announcer, bytes_of, text_of
from ctdbpy.host.ip.duplicate_ip import Rivals

_COMMAND_LIMIT_S: Final = 10.0
#: The kernel removes the address by itself after this time, if the worker has not.
_LIFE_S: Final = 60
_RIVALS_S: Final = 0.3
_ASK_EVERY_S: Final = 0.005


def is_taken(_state: State, *, address: str) -> bool:
    """Whether a machine answers for an IPv4 address that this host does not have."""
    link, wanted = _link_for(address), bytes_of(address.partition("/")[0])
    others, announcer = Rivals(), Announcer()
    announcer.ask_for(wanted, link)
    until_s = time.monotonic() + _RIVALS_S
    while (left_s := until_s - time.monotonic()) > 0:
        ready = select.select([others], [], [], left_s)[0]
        if ready and others.read(time.monotonic(), {wanted: link.name}):
            return True
    return False


def take_address(_state: State, *, address: str) -> None:
    """Put an address on the interface of its network, and announce it once."""
    link = _link_for(address)
    life = ["valid_lft", str(_LIFE_S), "preferred_lft", str(_LIFE_S)]
    _ip("add", address, link.name, *life)
    Announcer().announce(time.monotonic(), bytes_of(address.partition("/")[0]), link, ())


def release_address(_state: State, *, address: str) -> None:
    _ip("del", address, _link_for(address).name)


def await_answer(_state: State, *, to: str, port: int, limit_s: float) -> float | None:
    """Probe an address until it replies. Returns the seconds, None if it never does."""
    began_s = time.monotonic()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as line:
        while (now_s := time.monotonic()) < began_s + limit_s:
            with suppress(OSError):  # While no node has the address, the kernel may report that.
                line.sendto(bytes(12), (to, port))
                if select.select([line], [], [], _ASK_EVERY_S)[0]:
                    line.recv(64)
                    return time.monotonic() - began_s
            select.select([], [], [], max(0.0, now_s + _ASK_EVERY_S - time.monotonic()))
    return None


def _ip(verb: str, address: str, interface: str, *more: str) -> None:
    argv = ["ip", "address", verb, address, "dev", interface, *more]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=_COMMAND_LIMIT_S, check=False)
    if done.returncode:
        raise OSError(0, f"'{' '.join(argv)}': {done.stderr.strip()}")


def _link_for(address: str) -> netlink.Link:
    """The interface that has another address of the same network."""
    network = ipaddress.ip_interface(address).network
    asked = netlink.Netlink()
    try:
        links = netlink.links(asked)
        for each in netlink.addresses(asked):
            if ipaddress.ip_address(text_of(each.address)) in network and links[each.index].name != "lo":
                return links[each.index]
    finally:
        asked.close()
    raise OSError(errno.EADDRNOTAVAIL, f"no interface has an address in {network}")


DEEDS: Final[Mapping[str, Callable[..., object]]] = {
    each.__name__: each for each in (is_taken, take_address, release_address, await_answer)
}
