# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads from /proc which public addresses this node hosts, and which processes listen on them.

Health checks need the state that clients see now, so this asks the kernel and not the daemon. That takes a
millisecond, and works the same under Samba's daemon.
"""

from __future__ import annotations

import ipaddress
import os
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.addresses import parse_address
from ctdbpy.runtime import configured
from ctdbpy.runtime.node import Node

_TCP_LISTEN: Final = "0A"
_PROC_NET: Final = Path("/proc/net")


def public(node: Node) -> list[str]:
    """The public addresses that this node may host, in the order of the file. Raises ServiceError."""
    if configured.has_cluster_file(node):
        return [each.address for each in configured.public_addresses(node)]
    try:
        text = (node.base / "public_addresses").read_text(encoding="utf-8-sig", errors="replace")
    except FileNotFoundError:
        return []
    # Skip comments and invalid lines. The daemon has already reported the invalid ones.
    found = (parse_address(line.strip().partition("/")[0]) for line in text.splitlines())
    return [address for address in found if address is not None]


def public_of_cluster(node: Node) -> list[str]:
    """The public addresses of all nodes. Upstream's files name only this node's. Raises ServiceError."""
    file = configured.cluster_file(node)
    return public(node) if file is None else list(dict.fromkeys(each.address for each in file.addresses))


def hosted(node: Node, net: Path = _PROC_NET) -> list[str]:
    """The public addresses on this node's interfaces. Raises ServiceError."""
    local_addresses = local(net)
    return [address for address in public(node) if address in local_addresses]


def local(net: Path = _PROC_NET) -> set[str]:
    """Every address of this host, as text."""
    # A local address is "|-- 192.0.2.1", with "/32 host LOCAL" in the next line.
    found = set(re.findall(r"\|-- (\S+)\n\s+/32 host LOCAL", _read(net / "fib_trie")))
    for line in _read(net / "if_inet6").splitlines():
        found.add(str(ipaddress.IPv6Address(bytes.fromhex(line.split()[0]))))
    return found


def listeners(port: int, net: Path = _PROC_NET) -> list[str]:
    """The addresses with a listener at this TCP port. "0.0.0.0" and "::" mean all addresses of a family."""
    return listeners_by_port([port], net)[port]


def listeners_by_port(ports: Iterable[int], net: Path = _PROC_NET) -> dict[int, list[str]]:
    """`listeners` for several ports. For each call, the kernel goes through its whole table of sockets."""
    sockets = _read(net / "tcp") + _read(net / "tcp6")
    found = {}
    for port in ports:
        # One search for the whole text is faster than a loop over lines: a file server has many connections.
        encoded = re.findall(rf": ([0-9A-F]+):{port:04X} [0-9A-F]+:0000 {_TCP_LISTEN} ", sockets)
        found[port] = [_decode_address(each) for each in encoded]
    return found


def is_listener(pid: int, net: Path = _PROC_NET) -> bool:
    """Whether a process listens on a TCP port. False if it has exited."""
    return bool(listening_endpoints(pid, net))


def listening_endpoints(pid: int, net: Path = _PROC_NET) -> list[tuple[str, int]]:
    """The addresses and TCP ports on which a process listens. Empty if it has exited."""
    listening: dict[str, str] = {}
    for name in ("tcp", "tcp6"):
        # sl local_address rem_address st tx_queue:rx_queue tr:tm->when retrnsmt uid timeout inode
        rows = (line.split() for line in _read(net / name).splitlines())
        listening |= {f"socket:[{row[9]}]": row[1] for row in rows if len(row) > 9 and row[3] == _TCP_LISTEN}
    try:
        files = os.listdir(f"/proc/{pid}/fd")
    except OSError:
        return []
    found = []
    for file in files:
        if local := listening.get(_readlink(f"/proc/{pid}/fd/{file}")):
            address, _, port = local.partition(":")
            found.append((_decode_address(address), int(port, 16)))
    return found


def _readlink(link: str) -> str:
    try:
        return os.readlink(link)
    except OSError:
        return ""  # closed meanwhile


def _decode_address(hex_digits: str) -> str:
    """Decode an address in /proc/net/tcp: each group of 4 bytes is in the machine's byte order."""
    raw = b"".join(
        int(hex_digits[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(hex_digits), 8)
    )
    return str(ipaddress.ip_address(raw))


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="ascii")
    except FileNotFoundError:
        return ""  # a kernel without IPv6
