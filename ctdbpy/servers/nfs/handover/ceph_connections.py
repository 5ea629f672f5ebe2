# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS-Ganesha's connections to Ceph, as far as `core.stalls` needs them. Functions raise OSError."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.host.ip import connections
from ctdbpy.host.ip.connections import TcpSocket
from ctdbpy.host.ip.netlink import Netlink
from ctdbpy.host.ip.tcp_probes import unreachable

#: Ceph's defaults for `ms_bind_port_min` and `ms_bind_port_max`.
_PORTS: Final = range(6800, 7569)
#: So many take more than a second, which a lost packet or two do not explain.
_RETRANSMITS_MIN: Final = 3
_PROBE_TIMEOUT_S: Final = 0.5


def stalled(netlink: Netlink, pid: int) -> list[TcpSocket]:
    """This server's connections with data that Ceph has not acknowledged."""
    found = [
        each
        for each in connections.all_sockets(netlink)
        if each.retransmits >= _RETRANSMITS_MIN and each.client_port in _PORTS
    ]
    files = set()
    for link in Path(f"/proc/{pid}/fd").iterdir() if found else ():
        with suppress(FileNotFoundError):
            files.add(os.readlink(link))
    return [each for each in found if f"socket:[{each.inode}]" in files]


def reconnect(netlink: Netlink, sockets: list[TcpSocket]) -> None:
    """Reset those whose peer answers again. Ceph's client keeps its session, and resends its requests.

    After an outage, TCP would retransmit them only after up to as long again.
    """
    absent = unreachable({(each.client, each.client_port) for each in sockets}, _PROBE_TIMEOUT_S)
    connections.destroy(netlink, (each for each in sockets if (each.client, each.client_port) not in absent))
