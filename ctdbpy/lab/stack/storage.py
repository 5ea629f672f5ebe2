# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster file systems of a stack. Each is mounted at /cluster on every node, with its default timeouts.

Their traffic uses the private network. Their daemons and mounts end with their hosts.
"""

from __future__ import annotations

import shutil
import uuid
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import ClassVar, Final

from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces.state_dirs import ClusterMount

#: By default GlusterFS caches data on each node, and delays writes. With these settings and mount options,
#: all nodes see changes at once. docs/start/first-cluster.md has them for administrators.
GLUSTER_COHERENT: Final = {
    "performance.write-behind": "off",
    "performance.quick-read": "off",
    "performance.stat-prefetch": "off",
    "performance.open-behind": "off",
    "cluster.eager-lock": "off",
}
GLUSTER_MOUNT: Final = "direct-io-mode=enable,attribute-timeout=0,entry-timeout=0,acl"
_REPLICAS: Final = 3
#: One file has the keys of all daemons and users. `client.ctdbpy` has the rights that the manual names.
_CEPH_KEYS: Final = "/etc/ceph/keyring"
_CEPH_CONF: Final = "/etc/ceph/ceph.conf"


class ClusterFileSystem(ABC):
    """A file system for the nodes of one lab. The class variables say what that lab needs."""

    title: ClassVar[str]
    #: The setting `storage driver` for it.
    driver: ClassVar[str] = ""
    packages: ClassVar[Sequence[str]] = ()
    servers: ClassVar[Sequence[str]] = ()
    cluster: ClassVar[ClusterMount] = "empty"

    def __init__(self, lab: Lab) -> None:
        self._lab = lab

    @abstractmethod
    def create(self) -> None:
        """Create the file system, and start its servers."""

    @abstractmethod
    def mount(self, host: str) -> None:
        """Mount the file system on a node that has just booted."""

    @abstractmethod
    def wait_healthy(self) -> None:
        """Wait until the file system has recovered from all faults."""

    @abstractmethod
    def stall(self) -> None:
        """Pause a server, so that accesses wait on all nodes."""

    @abstractmethod
    def resume(self) -> None:
        """End the stall."""


class SharedDirectory(ClusterFileSystem):
    """One directory that all nodes see. It releases the locks of a dead node at once, as no real one does."""

    title = "shared directory"
    cluster = "fuse"

    def create(self) -> None:
        """Nothing to do: the lab has created the directory."""

    def mount(self, host: str) -> None:
        """Nothing to do: a node mounts it at boot."""

    def wait_healthy(self) -> None:
        """It has nothing to recover."""

    def stall(self) -> None:
        self._lab.pause_cluster_directory()

    def resume(self) -> None:
        self._lab.resume_cluster_directory()


def ceph_script(address: str) -> str:
    """Return the shell commands that make the host at `address` a Ceph cluster with the file system `nas`."""
    cluster_id, osd_id = uuid.uuid4(), uuid.uuid4()
    settings = {
        "fsid": cluster_id,
        "mon host": f"v2:{address}:3300",
        "public network": f"{address}/24",
        "keyring": _CEPH_KEYS,
        "osd objectstore": "memstore",
        "memstore device bytes": 4 << 30,
        "osd pool default size": 1,
        "osd crush chooseleaf type": 0,
    }
    lines = "".join(f"{name} = {value}\n" for name, value in settings.items())
    return f"""
        echo '[global]\n{lines}' >{_CEPH_CONF}
        mkdir -p /run/ceph /var/log/ceph /var/lib/ceph/mon/ceph-a /var/lib/ceph/osd/ceph-0
        key() {{ ceph-authtool {_CEPH_KEYS} --gen-key --name "$@"; }}
        key mon. --create-keyring --cap mon 'allow *'
        for name in client.admin osd.0 mds.a; do
            key $name --cap mon 'allow *' --cap osd 'allow *' --cap mds 'allow *'
        done
        monmaptool --create --fsid {cluster_id} --addv a '[v2:{address}:3300]' /tmp/monmap
        ceph-mon --id a --mkfs --monmap /tmp/monmap
        ceph-mon --id a
        ceph osd new {osd_id}
        ceph-osd --id 0 --mkfs --osd-uuid {osd_id}
        ceph-osd --id 0
        ceph osd pool create metadata 1
        ceph osd pool create data 1
        ceph fs new nas metadata data
        ceph-mds --id a
        """


class CephFs(ClusterFileSystem):
    """One host with a monitor, an OSD in memory and an MDS. The nodes mount it with ceph-fuse.

    It has no manager daemon, so `df` shows no free space.
    """

    title = "CephFS"
    driver = "cephfs user=ctdbpy"
    packages = ("ceph-fuse", "ceph-mon", "ceph-osd", "ceph-mds", "ceph-common")
    servers = ("ceph",)

    def create(self) -> None:
        self._lab.shell("ceph", ceph_script(self._lab.address("ceph", "private")))
        rights = """mds 'allow *' mon 'allow r, allow command "osd blocklist"'"""
        self._lab.shell("ceph", f"ceph auth get-or-create client.ctdbpy {rights} >>{_CEPH_KEYS}")
        for host in self._lab.nodes:
            for name in (_CEPH_CONF, _CEPH_KEYS):
                shutil.copy(self._lab.path("ceph", name), self._lab.path(host, name))
        self.wait_healthy()

    def mount(self, host: str) -> None:
        # The session of the node's previous boot would keep its capabilities for up to five minutes.
        self._lab.shell("ceph", f"ceph tell mds.a client evict client_metadata.hostname={host}")
        self._lab.shell(host, "mkdir -p /run/ceph /var/log/ceph; ceph-fuse /cluster")

    def wait_healthy(self) -> None:
        self._lab.wait_for("ceph", "ceph mds stat | grep -v laggy | grep up:active")

    def stall(self) -> None:
        # Not the OSD: a pool with one copy does not recover from its pause.
        self._lab.shell("ceph", "pkill -STOP -x ceph-mds")

    def resume(self) -> None:
        self._lab.shell("ceph", "pkill -CONT -x ceph-mds")


class Gluster(ClusterFileSystem):
    """A replicated GlusterFS volume with a brick on each of the first three nodes."""

    title = "GlusterFS"
    driver = "glusterfs"
    packages = ("glusterfs-server",)

    @property
    def _brick_hosts(self) -> Sequence[str]:
        return self.servers or self._lab.nodes[:_REPLICAS]

    def create(self) -> None:
        first, *others = self._brick_hosts
        for host in self._brick_hosts:
            self._start_glusterd(host)
        for host in others:
            self._lab.wait_for(first, f"gluster --mode=script peer probe {host}")
        for host in self._brick_hosts:
            joined = "gluster peer status | grep -c 'Peer in Cluster (Connected)'"
            self._lab.wait_for(host, f'test "$({joined})" = {len(others)}')
        bricks = " ".join(f"{host}:/var/local/brick" for host in self._brick_hosts)
        replica = f"replica {len(self._brick_hosts)}" if others else ""
        settings = " ".join(f"{name} {value}" for name, value in GLUSTER_COHERENT.items())
        self._lab.shell(
            first,
            f"""
            gluster --mode=script volume create nas {replica} {bricks} force
            gluster --mode=script volume set nas {settings}
            gluster --mode=script volume start nas
            """,
        )

    def mount(self, host: str) -> None:
        if host in self._brick_hosts:
            self._start_glusterd(host)
        first, *others = self._brick_hosts
        backups = f",backup-volfile-servers={':'.join(others)}" if others else ""
        # The source has the same name on all nodes, because Samba's module fileid makes file ids from it.
        mount = f"mount -t glusterfs -o {GLUSTER_MOUNT}{backups} {first}:/nas /cluster"
        self._lab.wait_for(host, f"mkdir -p /var/log/glusterfs /run/gluster; {mount}; mountpoint /cluster")

    def wait_healthy(self) -> None:
        first, *others = self._brick_hosts
        if others:
            healed = "gluster volume heal nas info | grep -c '^Number of entries: 0$'"
            self._lab.wait_for(first, f'gluster volume heal nas; test "$({healed})" = {1 + len(others)}')

    def stall(self) -> None:
        self._lab.shell(self._brick_hosts[-1], "pkill -STOP -x glusterfsd")

    def resume(self) -> None:
        self._lab.shell(self._brick_hosts[-1], "pkill -CONT -x glusterfsd")

    def _start_glusterd(self, host: str) -> None:
        self._lab.shell(host, "mkdir -p /var/log/glusterfs /run/gluster; pgrep -x glusterd || glusterd")


class GlusterServers(Gluster):
    """The same volume, with its bricks on three hosts that are not nodes."""

    title = "GlusterFS on other hosts"
    servers = tuple(f"fs{number}" for number in range(_REPLICAS))


FILE_SYSTEMS: Final[dict[str, type[ClusterFileSystem]]] = {
    "shared": SharedDirectory,
    "cephfs": CephFs,
    "gluster": Gluster,
    "gluster-servers": GlusterServers,
}
