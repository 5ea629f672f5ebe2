# SPDX-License-Identifier: GPL-3.0-or-later
"""The storage driver for GlusterFS: each node kills GlusterFS's connections to and from a lost node.

Clients then continue without that node's bricks, and bricks drop the locks of that node's clients. GlusterFS
does the same after `network.ping-timeout`. A live node reconnects, so this is not fencing.

A client that loses its connections gets errors, and loses its locks. So the driver touches only the volumes
of the NAS, and no connection of a host whose GlusterFS still answers.

Source: "Arbiter volumes and quorum options in gluster" in GlusterFS's manual.
"""

from __future__ import annotations

import errno
import os
import re
import socket
import struct
import threading
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing, suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

from ctdbpy.config.schema.mounts import read_mounts
from ctdbpy.config.schema.storage import FILE_SYSTEMS, GLUSTERFS, mounts_of
from ctdbpy.core.effects import LostBoot
from ctdbpy.daemon.helpers.storage_drivers.driver import SILENT, WORKS, MountFinding, NoteSessions, Prepared
from ctdbpy.errors import HostError
from ctdbpy.host.ip import connections
from ctdbpy.host.ip.connections import TcpSocket
from ctdbpy.host.ip.netlink import Netlink
from ctdbpy.host.ip.raw_packets import tickle
from ctdbpy.programs import run_program
from ctdbpy.waiting import attempts

_PROGRAMS: Final = (b"glusterd\n", b"glusterfs\n", b"glusterfsd\n")
_GLUSTERD_PORT: Final = 24007
_STARTED: Final = "1"
_TRUE: Final = ("on", "enable", "yes", "true", "1")
#: The volume in the command line of a brick ("nas.HOST.PATH") or a mount ("/nas"), and in a mount's source.
_VOLFILE_ID: Final = re.compile(r"--volfile-id[=\0]/?([\w-]+)")
_SOURCE: Final = re.compile(r".*:/?([\w-]+)")
#: What `_VOLFILE_ID` finds for the self-heal daemon, which is a client of all volumes.
_HEALER: Final = "shd"
#: The ONC RPC call by which GlusterFS pings a server: program GF-DUMP, version 1, procedure 2.
_PING: Final = struct.pack("!11I", 0x80000000 | 40, 1, 0, 2, 123451501, 1, 2, 0, 0, 0, 0)
#: How long a kernel has to answer, and then glusterd. Each failover waits for the first.
_CONNECT_TIMEOUT_S: Final = 0.2
_PING_TIMEOUT_S: Final = 1.0
_TICKLE_INTERVAL_S: Final = 0.25


def create(options: Mapping[str, str], _port: int, _note_sessions: NoteSessions) -> GlusterFsDriver:
    """See `DriverModule`."""
    return GlusterFsDriver(**options)


def detect() -> tuple[str, Prepared]:
    """See `DriverModule`."""
    return GLUSTERFS, GlusterFsDriver().prepare()


def probe_mount(mount_point: str) -> MountFinding:
    """See `DriverModule`."""
    try:
        # No cache knows this name, so the client has to ask a quorum of bricks.
        os.stat(f"{mount_point}/.ctdbpy-{os.urandom(8).hex()}")
    except OSError as error:
        if error.errno == errno.ENOTCONN and _has_gluster_client(mount_point):
            return (
                "unreachable",
                f"cannot use GlusterFS at '{mount_point}': it is not connected to enough bricks",
            )
        if error.errno == errno.ENOTCONN:
            return "crashed", f"cannot use GlusterFS at '{mount_point}': its client has ended"
        if error.errno == errno.ECONNABORTED:
            return SILENT
    return WORKS


class GlusterFsDriver:
    """Kills connections only if each volume of the NAS has a quorum that survives the loss of a brick."""

    def __init__(self, volume: str = "") -> None:
        """volume: the names of the NAS's volumes, with commas. Default: those that this host has mounted."""
        self._is_named = bool(volume)
        #: Empty for all volumes: a host without mounts may use any of them through libgfapi.
        self._volumes = set(filter(None, volume.split(",")))
        self._is_safe = False

    def prepare(self) -> Prepared:
        with closing(Netlink(connections.FAMILY)) as netlink:
            if not connections.can_destroy(netlink):
                raise HostError("the kernel cannot end connections (CONFIG_INET_DIAG_DESTROY, CAP_NET_ADMIN)")
            sockets = _gluster_sockets(netlink, ())
        if not self._is_named:
            mounted = {found[1] for each in mounts_of(GLUSTERFS) if (found := _SOURCE.match(each.source))}
            self._volumes = mounted or self._volumes
        risk = quorum_risk(_volume_info(sockets), self._volumes)
        self._is_safe = not risk
        if risk:
            raise HostError(risk)
        own = sorted(
            {str(address) for each in sockets if not (address := ip_address(each.address)).is_loopback}
        )
        return Prepared(own, FILE_SYSTEMS[GLUSTERFS].timeout_s, used=sorted(self._volumes))

    def disconnect(self, private: str, boot: LostBoot) -> None:
        self._kill_connections(private, boot, also_incoming=False)

    def release(self, pnn: int, private: str, boot: LostBoot) -> str:
        count = self._kill_connections(private, boot, also_incoming=True)
        return f"connections of GlusterFS ended: {count}" if count else ""

    def _kill_connections(self, private: str, boot: LostBoot, *, also_incoming: bool) -> int:
        if not self._is_safe:
            self.prepare()
        # Hosts may have the same address, on a bridge for containers.
        hosts = {ip_address(each).packed for each in {private, *boot.addresses} - {*boot.other_addresses}}
        with closing(Netlink(connections.FAMILY)) as netlink:
            silent_for_s = 0.0 if boot.silent_s is None else time.monotonic() - boot.silent_s
            sockets = _gluster_sockets(netlink, self._volumes)
            hosts -= {each.address for each in sockets}
            spared = () if also_incoming else connections.listening_ports(netlink)
            lost = [
                each
                for each in sockets
                if each.client in hosts and each.port not in spared and each.idle_s >= silent_for_s
            ]
            if boot.has_rebooted:
                # The others lead to the new boot.
                lost = [each for each in lost if each.is_established]
            elif any(_is_alive(str(ip_address(host))) for host in {each.client for each in lost}):
                return 0
            if error := connections.destroy(netlink, lost):
                raise HostError(f"cannot end a connection: {error.strerror}")
        if lost and not boot.has_rebooted:
            threading.Thread(target=_tickle, args=(lost,), daemon=True).start()
        return len(lost)


def quorum_risk(volume_info: str, names: Collection[str] = ()) -> str:
    """Why killing connections could harm one of these volumes, or any; "" if it could not.

    volume_info: the output of `gluster --xml volume info`.
    """
    root = ElementTree.fromstring(volume_info)
    if root.findtext("opRet") != "0":
        return f"cannot list the volumes: {root.findtext('opErrstr')}"
    if unknown := set(names) - {volume.findtext("name") for volume in root.iter("volume")}:
        return f"GlusterFS has no volume '{min(unknown)}'"
    started = [volume for volume in root.iter("volume") if volume.findtext("status") == _STARTED]
    used = [volume for volume in started if not names or volume.findtext("name") in names]
    for volume in used:
        name, replicas = volume.findtext("name"), int(volume.findtext("replicaCount") or 1)
        options = {each.findtext("name"): each.findtext("value") or "" for each in volume.iter("option")}
        if used != started and options.get("cluster.brick-multiplex") in _TRUE:
            return f"volume '{name}' shares brick processes with other volumes ('cluster.brick-multiplex')"
        if int(volume.findtext("redundancyCount") or 0):
            continue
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
    argv = ["gluster", "--mode=script", "--xml", "--log-file=/dev/null", *remote, "volume", "info"]
    return run_program(argv, timeout_s=None, check=True, title="gluster").output


def _is_alive(host: str) -> bool:
    """True if the host's glusterd answers, or if its kernel says that it has none."""
    try:
        with (
            suppress(ConnectionError),
            socket.create_connection((host, _GLUSTERD_PORT), _CONNECT_TIMEOUT_S) as link,
        ):
            link.settimeout(_PING_TIMEOUT_S)
            link.sendall(_PING)
            link.recv(4096)
    except OSError:
        return False
    return True


def _tickle(killed: Collection[TcpSocket]) -> None:
    """Make the other end of these connections notice their end as soon as it can be reached again.

    It has missed the RST. Its brick would keep the old connections' locks, which conflict with their holders'
    new connections. It answers a tickle ACK, and this host's kernel then sends another RST.
    """
    with suppress(OSError), closing(connections.RawSender()) as sender:
        for _ in attempts(_TICKLE_INTERVAL_S, FILE_SYSTEMS[GLUSTERFS].timeout_s):
            for each in killed:
                with suppress(OSError):
                    sender.send(tickle(each.address, each.port, each.client, each.client_port), each.client)


def _volumes_by_socket() -> dict[str, str]:
    """For each socket of GlusterFS's programs, by its name in /proc: the program's volume, or ""."""
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "comm").read_bytes() in _PROGRAMS:
                volume = _VOLFILE_ID.search(os.fsdecode((process / "cmdline").read_bytes()))
                for descriptor in (process / "fd").iterdir():
                    with suppress(OSError):
                        found[os.readlink(descriptor)] = volume[1] if volume else ""
    return found


def _gluster_sockets(netlink: Netlink, volumes: Collection[str]) -> list[TcpSocket]:
    """The connections of these volumes, or of all, with those of libgfapi to the same ports."""
    owners, sockets = _volumes_by_socket(), connections.all_sockets(netlink)
    if volumes:
        # Without a mount, only the self-heal daemon shows at which ports the bricks are.
        wanted = {*volumes, *(() if mounts_of(GLUSTERFS) else (_HEALER,))}
        owners = {name: volume for name, volume in owners.items() if volume in wanted}
    peers = {
        (each.client, each.client_port)
        for each in sockets
        if f"socket:[{each.inode}]" in owners and not (volumes and each.client_port == _GLUSTERD_PORT)
    }
    return [each for each in sockets if (each.client, each.client_port) in peers]


def _has_gluster_client(mount_point: str) -> bool:
    """Whether a process serves this mount, or the one that it is bound from. The errors do not tell."""
    return mount_point not in read_mounts() or bool(client_processes(mount_point))


def client_processes(mount_point: str) -> list[int]:
    """The FUSE processes of this mount, or of the one that it is bound from."""
    table, found = read_mounts(), []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, KeyError):
            if (process / "comm").read_bytes() == b"glusterfs\n":
                last = os.fsdecode((process / "cmdline").read_bytes()).rstrip("\0").rpartition("\0")[2]
                if table[os.path.normpath(last)].device == table[mount_point].device:
                    found.append(int(process.name))
    return found
