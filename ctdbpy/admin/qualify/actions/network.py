# SPDX-License-Identifier: GPL-3.0-or-later
"""Packets between the nodes: agents listen on one node, and agents on others send to them.

Source: ip(7) for IP_MTU_DISCOVER.
"""

from __future__ import annotations

import errno
import select
import socket
import struct
import time
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.admin.qualify.actions.state import State
from ctdbpy.host.ip import netlink
from ctdbpy.host.ip.announcements import Announcer, bytes_of
from ctdbpy.host.ip.duplicate_ip import Rivals

_PROBE: Final = struct.Struct("!IQ")
_PROBE_BYTES_MAX: Final = 1 << 16
_CHUNK: Final = bytes(1 << 17)
#: How long to wait for the answers to the last probes.
_LAST_ANSWERS_S: Final = 0.5
_SIZE_TRIES: Final = 3
_SIZE_ANSWER_S: Final = 0.15

_IP_MTU_DISCOVER: Final = 10
_IPV6_MTU_DISCOVER: Final = 23
#: Set the flag "don't fragment", and send packets that are larger than the known path MTU all the same.
_PMTUDISC_PROBE: Final = 3


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def listen(state: State, *, address: str, port: int) -> int:
    """Bind a port for UDP and TCP, this one if it is free. Returns its number."""
    for wanted in (port, 0, 0, 0):
        datagrams = socket.socket(_family(address), socket.SOCK_DGRAM)
        streams = socket.socket(_family(address), socket.SOCK_STREAM)
        try:
            streams.bind((address, wanted))
            datagrams.bind((address, streams.getsockname()[1]))
        except OSError as error:
            datagrams.close()
            streams.close()
            if error.errno != errno.EADDRINUSE:
                raise
            continue
        streams.listen()
        state.sockets |= {"datagrams": datagrams, "streams": streams}
        return int(streams.getsockname()[1])
    raise OSError(errno.EADDRINUSE, "no port is free")


def answer(state: State, *, seconds: float) -> dict[str, int]:
    """Answer probes for some time. Returns how many came from each address."""
    datagrams = state.sockets["datagrams"]
    heard: Counter[str] = Counter()
    over_s = time.monotonic() + seconds
    while (left_s := over_s - time.monotonic()) > 0:
        if select.select([datagrams], [], [], left_s)[0]:
            data, source = datagrams.recvfrom(_PROBE_BYTES_MAX)
            heard[source[0]] += 1
            with suppress(OSError):
                datagrams.sendto(data[: _PROBE.size], source)
    return dict(heard)


def probe(
    _state: State, *, address: str, to: str, port: int, count: int, every_s: float
) -> dict[str, int | list[float]]:
    """Send probes to another node. Returns how many were sent, and the RTT of each answer."""
    trips: list[float] = []
    sent = 0
    with socket.socket(_family(to), socket.SOCK_DGRAM) as line:
        line.bind((address, 0))
        line.connect((to, port))
        line.setblocking(False)
        began_s = time.monotonic()
        over_s = began_s + count * every_s + _LAST_ANSWERS_S
        while len(trips) < count and (now_s := time.monotonic()) < over_s:
            due_s = began_s + sent * every_s if sent < count else over_s
            if now_s >= due_s:
                with suppress(OSError):  # A refusal by ICMP, or a firewall of this host: the probe is lost.
                    line.send(_PROBE.pack(sent, time.monotonic_ns()))
                sent += 1
                continue
            if select.select([line], [], [], due_s - now_s)[0]:
                try:
                    data = line.recv(_PROBE.size)
                except OSError:
                    continue
                trips.append((time.monotonic_ns() - _PROBE.unpack(data)[1]) / 1e9)
    return {"sent": sent, "trips": trips}


def largest_packet(_state: State, *, address: str, to: str, port: int, mtu: int) -> int:
    """The size of the largest IP packet, up to `mtu`, that another node receives unfragmented; 0 if none."""
    family = _family(to)
    headers = 48 if family == socket.AF_INET6 else 28
    with socket.socket(family, socket.SOCK_DGRAM) as line:
        if family == socket.AF_INET6:
            line.setsockopt(socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE)
        else:
            line.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)
        line.bind((address, 0))
        line.connect((to, port))

        def arrives(size: int) -> bool:
            for _ in range(_SIZE_TRIES):
                with suppress(OSError):
                    line.send(bytes(size - headers))
                    if select.select([line], [], [], _SIZE_ANSWER_S)[0]:
                        line.recv(_PROBE.size)
                        return True
            return False

        if arrives(mtu):
            return mtu
        fits, too_large = headers + _PROBE.size, mtu
        if not arrives(fits):
            return 0
        while too_large - fits > 1:
            middle = (fits + too_large) // 2
            if arrives(middle):
                fits = middle
            else:
                too_large = middle
    return fits


def receive(state: State, *, seconds: float) -> None:
    """Accept connections for some time, and read all that they send."""
    listener = state.sockets["streams"]
    lines: list[socket.socket] = []
    over_s = time.monotonic() + seconds
    while (left_s := over_s - time.monotonic()) > 0:
        for ready in select.select([listener, *lines], [], [], left_s)[0]:
            if ready is listener:
                lines.append(listener.accept()[0])
                continue
            try:
                is_over = not ready.recv(len(_CHUNK), socket.MSG_TRUNC)
            except ConnectionError:
                is_over = True
            if is_over:
                ready.close()
                lines.remove(ready)
    for line in lines:
        line.close()


def send(_state: State, *, address: str, to: str, port: int, seconds: float, bytes_max: int) -> float:
    """Send to another node as fast as it reads. Returns bytes per second, without the warm-up."""
    with socket.socket(_family(to), socket.SOCK_STREAM) as line:
        line.bind((address, 0))
        line.settimeout(seconds + 1)
        line.connect((to, port))
        sent = counted = 0
        began_s = from_s = time.monotonic()
        while (now_s := time.monotonic()) < began_s + seconds and sent < bytes_max:
            if not counted and now_s > began_s + seconds / 4:
                # By now, slow start is over, and the buffers are full.
                from_s, counted = now_s, sent
            try:
                sent += line.send(_CHUNK)
            except (TimeoutError, ConnectionError):
                # The link is so slow that the buffers have stayed full until the receiver ended.
                break
        return (sent - counted) / (time.monotonic() - from_s)


def interface(_state: State, *, address: str) -> dict[str, str | int]:
    """Name and MTU of the interface that has this address."""
    link = _link_of(address)
    return {"name": link.name, "mtu": int(Path(f"/sys/class/net/{link.name}/mtu").read_text())}


def rivals(_state: State, *, address: str, seconds: float) -> list[str]:
    """Hardware addresses of other machines that answer for an IPv4 address of this host."""
    link, own = _link_of(address), bytes_of(address)
    held = {own: link.name}
    others, announcer = Rivals(), Announcer()
    found: list[str] = []
    over_s = time.monotonic() + seconds
    announcer.ask_for(own, link)
    while (left_s := over_s - time.monotonic()) > 0:
        if select.select([others], [], [], left_s)[0]:
            found += [hardware for _address, hardware in others.read(time.monotonic(), held)]
    return found


def _link_of(address: str) -> netlink.Link:
    asked = netlink.Netlink()
    try:
        links, own = netlink.links(asked), bytes_of(address)
        for each in netlink.addresses(asked):
            if each.address == own:
                return links[each.index]
    finally:
        asked.close()
    raise OSError(errno.EADDRNOTAVAIL, f"no interface has the address {address}")


DEEDS: Final[Mapping[str, Callable[..., object]]] = {
    each.__name__: each for each in (listen, answer, probe, largest_packet, receive, send, interface, rivals)
}
