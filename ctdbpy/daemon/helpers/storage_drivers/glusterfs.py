# SPDX-License-Identifier: GPL-3.0-or-later
"""The storage driver for GlusterFS: each node kills GlusterFS's connections to and from a lost node.

Clients then continue without that node's bricks, and bricks drop the locks of that node's clients. GlusterFS
does the same after `network.ping-timeout`. A live node reconnects, so this is not fencing.

Source: "Arbiter volumes and quorum options in gluster" in GlusterFS's manual.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import closing, suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

from ctdbpy.daemon.helpers.storage_drivers.program import output_of
from ctdbpy.errors import HostError
from ctdbpy.host.ip import connections
from ctdbpy.host.ip.connections import TcpSocket
from ctdbpy.host.ip.netlink import Netlink

_PROGRAMS: Final = (b"glusterd\n", b"glusterfs\n", b"glusterfsd\n")
_GLUSTERD_PORT: Final = 24007
_STARTED: Final = "1"


class GlusterFsDriver:
    """Kills connections only if each volume has a quorum that survives the loss of a brick."""

    def __init__(self) -> None:
        self._risk = "the volumes are not known yet"

    def prepare(self) -> list[str]:
        with closing(Netlink(connections.FAMILY)) as netlink:
            if not connections.can_destroy(netlink):
                raise HostError("the kernel cannot end connections (CONFIG_INET_DIAG_DESTROY, CAP_NET_ADMIN)")
            sockets = _gluster_sockets(netlink)
        self._risk = quorum_risk(_volume_info(sockets))
        if self._risk:
            raise HostError(self._risk)
        own = {ip_address(each.address) for each in sockets}
        return sorted(str(each) for each in own if not each.is_loopback)

    def disconnect(self, private: str, addresses: Sequence[str]) -> None:
        self._kill_connections([private, *addresses], also_incoming=False)

    def release(self, pnn: int, private: str, addresses: Sequence[str]) -> str:
        count = self._kill_connections([private, *addresses], also_incoming=True)
        return f"connections of GlusterFS ended: {count}"

    def _kill_connections(self, addresses: Sequence[str], *, also_incoming: bool) -> int:
        if self._risk:
            raise HostError(self._risk)
        hosts = {ip_address(each).packed for each in addresses}
        with closing(Netlink(connections.FAMILY)) as netlink:
            sockets = _gluster_sockets(netlink)
            # Both hosts may have the same address, on a bridge for containers.
            hosts -= {each.address for each in sockets}
            spared = () if also_incoming else connections.listening_ports(netlink)
            lost = [each for each in sockets if each.client in hosts and each.port not in spared]
            if error := connections.destroy(netlink, lost):
                raise HostError(f"cannot end a connection: {error.strerror}")
        return len(lost)


def quorum_risk(volume_info: str) -> str:
    """Why killing connections could harm a volume in this output of `gluster --xml volume info`, or ""."""
    root = ElementTree.fromstring(volume_info)
    if root.findtext("opRet") != "0":
        return f"cannot list the volumes: {root.findtext('opErrstr')}"
    for volume in root.iter("volume"):
        if volume.findtext("status") != _STARTED or int(volume.findtext("redundancyCount") or 0):
            continue
        name, replicas = volume.findtext("name"), int(volume.findtext("replicaCount") or 1)
        options = {each.findtext("name"): each.findtext("value") or "" for each in volume.iter("option")}
        if replicas < 3:
            return (
                f"volume '{name}' cannot safely go on without a brick; give it three replicas or an arbiter"
            )
        quorum, count = options.get("cluster.quorum-type", "auto"), options.get("cluster.quorum-count", "0")
        if quorum != "auto" and not (quorum == "fixed" and replicas / 2 < int(count) < replicas):
            return f"volume '{name}' risks a split brain; set its 'cluster.quorum-type' to 'auto'"
    return ""


def _volume_info(sockets: Sequence[TcpSocket]) -> str:
    """Ask this host's glusterd, or else the one that its clients use."""
    servers = [ip_address(each.client) for each in sockets if each.client_port == _GLUSTERD_PORT]
    is_server = any(each.port == _GLUSTERD_PORT for each in sockets)
    remote = [f"--remote-host={servers[0]}"] if servers and not is_server else []
    return output_of(["gluster", "--mode=script", "--xml", "--log-file=/dev/null", *remote, "volume", "info"])


def _gluster_sockets(netlink: Netlink) -> list[TcpSocket]:
    """The connections of GlusterFS's programs, and those of libgfapi in smbd or Ganesha to the same ports."""
    descriptors = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "comm").read_bytes() in _PROGRAMS:
                for descriptor in (process / "fd").iterdir():
                    with suppress(OSError):
                        descriptors.add(os.readlink(descriptor))
    sockets = connections.all_sockets(netlink)
    peers = {(each.client, each.client_port) for each in sockets if f"socket:[{each.inode}]" in descriptors}
    return [each for each in sockets if (each.client, each.client_port) in peers]
