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
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.admin.qualify.steps.state import AgentState
from ctdbpy.diagnosis.checks.network import assigned_addresses
from ctdbpy.host.ip import netlink
from ctdbpy.host.ip.announcements import Announcer, pack_address
from ctdbpy.host.ip.duplicate_ip import DuplicateIpDetector
from ctdbpy.host.process import realtime

_PROBE: Final = struct.Struct("!IQ")
_PROBE_BYTES_MAX: Final = 1 << 16
_CHUNK: Final = bytes(1 << 17)
#: How long to wait for the answers to the last probes.
_REPLY_TIMEOUT_S: Final = 0.5
_MTU_PROBE_TRIES: Final = 3
_MTU_PROBE_TIMEOUT_S: Final = 0.15

_IP_MTU_DISCOVER: Final = 10
_IPV6_MTU_DISCOVER: Final = 23
#: Set the flag "don't fragment", and send packets that are larger than the known path MTU all the same.
_PMTUDISC_PROBE: Final = 3


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def listen(state: AgentState, *, address: str, port: int) -> int:
    """Bind a port for UDP and TCP, this one if it is free. Returns its number."""
    for candidate in (port, 0, 0, 0):
        udp = socket.socket(_family(address), socket.SOCK_DGRAM)
        tcp = socket.socket(_family(address), socket.SOCK_STREAM)
        try:
            tcp.bind((address, candidate))
            udp.bind((address, tcp.getsockname()[1]))
        except OSError as error:
            udp.close()
            tcp.close()
            if error.errno != errno.EADDRINUSE:
                raise
            continue
        tcp.listen()
        state.sockets |= {"datagrams": udp, "streams": tcp}
        return int(tcp.getsockname()[1])
    raise OSError(errno.EADDRINUSE, "no port is free")


def raise_priority(_state: AgentState) -> None:
    """Take the daemon's priority, if allowed, so that a busy CPU does not look like a slow network."""
    realtime.set_nice()


def answer(state: AgentState, *, seconds: float) -> dict[str, int]:
    """Answer probes for some time. Returns how many came from each address."""
    udp = state.sockets["datagrams"]
    received: Counter[str] = Counter()
    deadline_s = time.monotonic() + seconds
    while (remaining_s := deadline_s - time.monotonic()) > 0:
        if select.select([udp], [], [], remaining_s)[0]:
            data, source = udp.recvfrom(_PROBE_BYTES_MAX)
            received[source[0]] += 1
            with suppress(OSError):
                udp.sendto(data[: _PROBE.size], source)
    return dict(received)


def probe(
    _state: AgentState, *, address: str, to: str, port: int, count: int, every_s: float
) -> dict[str, int | list[float]]:
    """Send probes to another node. Returns how many were sent, and the RTT of each answer."""
    rtts_s: list[float] = []
    sent = 0
    with socket.socket(_family(to), socket.SOCK_DGRAM) as sock:
        sock.bind((address, 0))
        sock.connect((to, port))
        sock.setblocking(False)
        started_s = time.monotonic()
        deadline_s = started_s + count * every_s + _REPLY_TIMEOUT_S
        while len(rtts_s) < count and (now_s := time.monotonic()) < deadline_s:
            due_s = started_s + sent * every_s if sent < count else deadline_s
            if now_s >= due_s:
                with suppress(OSError):  # A refusal by ICMP, or a firewall of this host: the probe is lost.
                    sock.send(_PROBE.pack(sent, time.monotonic_ns()))
                sent += 1
                continue
            if select.select([sock], [], [], due_s - now_s)[0]:
                try:
                    data = sock.recv(_PROBE.size)
                except OSError:
                    continue
                rtts_s.append((time.monotonic_ns() - _PROBE.unpack(data)[1]) / 1e9)
    return {"sent": sent, "trips": rtts_s}


def largest_packet(_state: AgentState, *, address: str, to: str, port: int, mtu: int) -> int:
    """The size of the largest IP packet, up to `mtu`, that another node receives unfragmented; 0 if none."""
    family = _family(to)
    headers = 48 if family == socket.AF_INET6 else 28
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE)
        else:
            sock.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)
        sock.bind((address, 0))
        sock.connect((to, port))

        def arrives(size: int) -> bool:
            for _ in range(_MTU_PROBE_TRIES):
                with suppress(OSError):
                    sock.send(bytes(size - headers))
                    if select.select([sock], [], [], _MTU_PROBE_TIMEOUT_S)[0]:
                        sock.recv(_PROBE.size)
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


def receive(state: AgentState, *, seconds: float) -> None:
    """Accept connections for some time, and read all that they send."""
    listener = state.sockets["streams"]
    connections: list[socket.socket] = []
    deadline_s = time.monotonic() + seconds
    while (remaining_s := deadline_s - time.monotonic()) > 0:
        for ready in select.select([listener, *connections], [], [], remaining_s)[0]:
            if ready is listener:
                connections.append(listener.accept()[0])
                continue
            try:
                is_closed = not ready.recv(len(_CHUNK), socket.MSG_TRUNC)
            except ConnectionError:
                is_closed = True
            if is_closed:
                ready.close()
                connections.remove(ready)
    for sock in connections:
        sock.close()


def send(_state: AgentState, *, address: str, to: str, port: int, seconds: float, bytes_max: int) -> float:
    """Send to another node as fast as it reads. Returns bytes per second, without the warm-up."""
    with socket.socket(_family(to), socket.SOCK_STREAM) as sock:
        sock.bind((address, 0))
        sock.settimeout(seconds + 1)
        sock.connect((to, port))
        sent = warm_up_bytes = 0
        started_s = from_s = time.monotonic()
        while (now_s := time.monotonic()) < started_s + seconds and sent < bytes_max:
            if not warm_up_bytes and now_s > started_s + seconds / 4:
                # By now, slow start is over, and the buffers are full.
                from_s, warm_up_bytes = now_s, sent
            try:
                sent += sock.send(_CHUNK)
            except (TimeoutError, ConnectionError):
                # The link is so slow that the buffers have stayed full until the receiver ended.
                break
        return (sent - warm_up_bytes) / (time.monotonic() - from_s)


def interface(_state: AgentState, *, address: str) -> dict[str, str | int]:
    """Name and MTU of the interface that has this address."""
    link = _link_of(address)
    return {"name": link.name, "mtu": int(Path(f"/sys/class/net/{link.name}/mtu").read_text())}


def rivals(_state: AgentState, *, address: str, seconds: float) -> list[str]:
    """Hardware addresses of other machines that answer for an IPv4 address of this host."""
    link, own = _link_of(address), pack_address(address)
    held = {own: link.name}
    detector, announcer = DuplicateIpDetector(), Announcer()
    found: list[str] = []
    deadline_s = time.monotonic() + seconds
    announcer.send_arp_probe(own, link)
    while (remaining_s := deadline_s - time.monotonic()) > 0:
        if select.select([detector], [], [], remaining_s)[0]:
            found += [hardware for _address, hardware in detector.read(time.monotonic(), held)]
    return found


def _link_of(address: str) -> netlink.Link:
    for assigned, link in assigned_addresses():
        if assigned == pack_address(address):
            return link
    raise OSError(errno.EADDRNOTAVAIL, f"no interface has the address {address}")
