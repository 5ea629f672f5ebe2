# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster file systems of a stack. Each is mounted at /cluster on every node, with its default timeouts.

Nodes mount by a line in /etc/fstab, or Pacemaker mounts for them. The traffic uses the private network.
Daemons and mounts end with their hosts.
"""

from __future__ import annotations

import re
import shutil
import uuid
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import ClassVar, Final

from ctdbpy.config.schema.fuse_clients import limits_threads
from ctdbpy.errors import LabError
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces.guest import SHARED_DISK
from ctdbpy.lab.namespaces.state_dirs import ClusterMount
from ctdbpy.lab.stack import images, pacemaker
from ctdbpy.lab.uml import kernel

#: By default GlusterFS caches data on each node, and delays writes. With these settings and mount options,
#: all nodes see changes at once. docs/start/first-cluster.md has them for administrators.
GLUSTER_COHERENT: Final = {
    "performance.write-behind": "off",
    "performance.quick-read": "off",
    "performance.open-behind": "off",
    "performance.md-cache-timeout": "0",
    "cluster.eager-lock": "off",
    "features.cache-invalidation": "on",
    "features.cache-invalidation-timeout": "600",
    "performance.cache-invalidation": "on",
}
GLUSTER_MOUNT: Final = "direct-io-mode=enable,attribute-timeout=0,entry-timeout=0,auto-invalidation=yes,acl"
_REPLICAS: Final = 3
_GLUSTER_DIRECTORIES: Final = "mkdir -p /var/log/glusterfs /run/gluster"
_START_GLUSTERD: Final = f"{_GLUSTER_DIRECTORIES}; pgrep -x glusterd || glusterd"
#: The mount helpers of both file systems may exit with 0 after a failure.
_MOUNT: Final = "mountpoint -q /cluster || mount /cluster; mountpoint /cluster"
#: One file has the keys of all daemons and users. `client.ctdbpy` has the rights that the manual names.
_CEPH_KEYS: Final = "/etc/ceph/keyring"
_CEPH_CONF: Final = "/etc/ceph/ceph.conf"
#: A new mount may wait for the session of the node's previous boot, which CephFS closes after 300 s.
_MOUNT_TIMEOUT_S: Final = 400.0


class ClusterFileSystem(ABC):
    """A file system for the nodes of one lab. The class variables say what that lab needs."""

    title: ClassVar[str]
    #: The setting `storage driver` for it.
    driver: ClassVar[str] = ""
    packages: ClassVar[Sequence[str]] = ()
    #: NFS-Ganesha's module for it, and the versions of NFS that `export add` offers on it.
    fsal_package: ClassVar[str] = "nfs-ganesha-vfs"
    nfs_versions: ClassVar[Sequence[int]] = (4, 3)
    #: What the nodes can serve on it.
    services: ClassVar[Sequence[str]] = ("smb", "nfs", "iscsi")
    #: The setting `cluster lock`, for a cluster that has one.
    lock: ClassVar[str] = "/cluster/.ctdb/lock"
    #: What a share needs for it: the words of `share add`, or the lines of smb.conf.
    share_options: ClassVar[str] = ""
    share_parameters: ClassVar[Mapping[str, str]] = {}
    servers: ClassVar[Sequence[str]] = ()
    cluster: ClassVar[ClusterMount] = "empty"
    #: Its client is a part of the kernel, so each node needs a kernel of its own.
    is_in_kernel: ClassVar[bool] = False
    #: Pacemaker runs on the nodes, and fences them with the lab's power switch.
    has_pacemaker: ClassVar[bool] = False

    def __init__(self, lab: Lab) -> None:
        self._lab = lab

    @classmethod
    def kernel(cls) -> str:
        """Return the lab's `Layout.kernel`. It is built at its first use."""
        return str(kernel.prepare_for_nodes()) if cls.is_in_kernel else ""

    @property
    def failover_nfs_versions(self) -> Sequence[int]:
        """The versions of NFS whose locks hold against a rival while their server dies."""
        return self.nfs_versions

    @abstractmethod
    def create(self) -> None:
        """Create the file system, and start its servers."""

    @abstractmethod
    def boot_script(self, host: str) -> str:
        """Return the lines of shell by which a booting node mounts. They may be repeated if they fail."""

    def mount(self, host: str) -> None:
        """Mount the file system on a node that has just booted."""
        self._lab.wait_for(host, self.boot_script(host), timeout_s=_MOUNT_TIMEOUT_S)

    def share_path(self, name: str) -> str:
        """Return the `path` of a share whose directory is /cluster/NAME on a mount."""
        return f"/cluster/{name}"

    def host_with_mount(self, node: str) -> str:
        """Return this node, or else another host that has the file system at /cluster."""
        return node

    def crashes(self) -> list[str]:
        """Return a line for each crash of a server that the lab restarts, in their order."""
        return []

    @abstractmethod
    def wait_healthy(self) -> None:
        """Wait until the file system has recovered from all faults."""

    @abstractmethod
    def stall(self) -> None:
        """Pause a server, so that accesses wait on all nodes."""

    @abstractmethod
    def resume(self) -> None:
        """End the stall."""

    def _write_fstab(self, source: str, kind: str, options: str) -> None:
        for host in self._lab.nodes:
            line = f"{source} /cluster {kind} {options},_netdev 0 0\n"
            self._lab.path(host, "/etc/fstab").write_text(line, encoding="ascii")


class SharedDirectory(ClusterFileSystem):
    """One directory that all nodes see. It releases the locks of a dead node at once, as no real one does."""

    title = "shared directory"
    cluster = "fuse"

    @property
    def failover_nfs_versions(self) -> Sequence[int]:
        """An NFSv4 rival gets a dead server's lock before any node can begin a grace period."""
        return (3,)

    def create(self) -> None:
        """Nothing to do: the lab has created the directory."""

    def boot_script(self, host: str) -> str:
        """Nothing to do: the lab mounts it when it powers a node on."""
        return ":"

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
        # As its unit does, which has Restart=on-failure and StartLimitBurst=3.
        setsid --fork sh -c 'for _ in 1 2 3; do ceph-mds -f --id a && break; done' </dev/null >/dev/null 2>&1
        """


def mds_crashes(log: str) -> list[str]:
    """Return the time and the cause of each crash in the log of an MDS.

    An MDS repeats these lines in the dumps of its recent events, but indents and numbers them there.
    """
    crashes, assertion = [], ""
    for line in log.splitlines():
        if found := re.match(r"\S+: \d+: (FAILED ceph_assert.*|ceph_abort_msg.*)", line):
            assertion = found[1]
        elif found := re.match(r"(\d{4}-\S+) .* \*\*\* Caught signal \((.*)\)", line):
            crashes.append(f"Ceph's MDS at {found[1]}: {assertion or found[2]}")
            assertion = ""
    return crashes


class CephFs(ClusterFileSystem):
    """One host with a monitor, an OSD in memory and an MDS. The nodes mount it with ceph-fuse.

    It has no manager daemon, so `df` shows no free space.
    """

    title = "CephFS"
    driver = "cephfs user=ctdbpy"
    packages: ClassVar[Sequence[str]] = ("ceph-fuse", "ceph-mon", "ceph-osd", "ceph-mds", "ceph-common")
    fsal_package = "nfs-ganesha-ceph"
    servers = ("ceph",)

    @property
    def _fstab(self) -> tuple[str, str, str]:
        """Source, type and options in /etc/fstab."""
        options = "ceph.client_acl_type=posix_acl,ceph.fuse_disable_pagecache=true"
        return "none", "fuse.ceph", f"ceph.id=admin,ceph.client_fs=nas,{options}"

    def create(self) -> None:
        self._lab.shell("ceph", ceph_script(self._lab.address("ceph", "private")))
        rights = """mds 'allow *' mon 'allow r, allow command "osd blocklist"'"""
        self._lab.shell("ceph", f"ceph auth get-or-create client.ctdbpy {rights} >>{_CEPH_KEYS}")
        for host in self._lab.nodes:
            for name in (_CEPH_CONF, _CEPH_KEYS):
                shutil.copy(self._lab.path("ceph", name), self._lab.path(host, name))
        source, kind, options = self._fstab
        if kind == "fuse.ceph" and limits_threads(Path(self._lab.layout.image, "usr/bin/ceph-fuse")):
            options += ",max_threads=1000"
        self._write_fstab(source, kind, options)
        self.wait_healthy()

    def boot_script(self, host: str) -> str:
        return f"mkdir -p /run/ceph /var/log/ceph; {_MOUNT}"

    def mount_command(self, directory: str, place: str) -> str:
        """Return the command by which a node mounts a directory of the file system once more."""
        source, kind, options = self._fstab
        return f"mount -t {kind} -o {options},ceph.client_mountpoint={directory} {source} {place}"

    def crashes(self) -> list[str]:
        log = self._lab.path("ceph", "/var/log/ceph/ceph-mds.a.log")
        return mds_crashes(log.read_text("utf-8", "replace")) if log.exists() else []

    def wait_healthy(self) -> None:
        self._lab.wait_for("ceph", "ceph mds stat | grep -v laggy | grep up:active")

    def stall(self) -> None:
        # Not the OSD: a pool with one copy does not recover from its pause.
        self._lab.shell("ceph", "pkill -STOP -x ceph-mds")

    def resume(self) -> None:
        self._lab.shell("ceph", "pkill -CONT -x ceph-mds")


class KernelCephFs(CephFs):
    """The same, mounted by the kernel's client."""

    title = "CephFS with the kernel's client"
    is_in_kernel = True

    @property
    def _fstab(self) -> tuple[str, str, str]:
        # The mount helper of Debian 12 knows only the older form of the source.
        if images.version(Path(self._lab.layout.image), "ceph-common").startswith("16."):
            return ":/", "ceph", "name=admin,fs=nas,ms_mode=prefer-crc"
        return "admin@.nas=/", "ceph", "ms_mode=prefer-crc"

    def mount_command(self, directory: str, place: str) -> str:
        source, kind, options = self._fstab
        return f"mount -t {kind} -o {options},noshare {source.rstrip('/')}{directory} {place}"


class VfsCeph(CephFs):
    """The same Ceph without a mount on the nodes: smbd reaches it through vfs_ceph, as `client.samba`."""

    title = "CephFS through vfs_ceph"
    packages = (*CephFs.packages, "samba-vfs-ceph | samba-vfs-modules (<< 2:4.20)")
    #: `export add` and `lun add` need a mount.
    services = ("smb",)
    lock = "!/usr/libexec/ctdb/ctdb_mutex_ceph_rados_helper ceph client.admin metadata cluster-lock"
    share_options = "--module ceph --ceph-user samba --ceph-fs nas"
    share_parameters: ClassVar[Mapping[str, str]] = {
        "vfs objects": "ceph",
        "ceph:user_id": "samba",
        "ceph:filesystem": "nas",
    }

    def create(self) -> None:
        super().create()
        self._lab.shell("ceph", f"ceph fs authorize nas client.samba / rwp >>{_CEPH_KEYS}")
        for host in self._lab.nodes:
            shutil.copy(self._lab.path("ceph", _CEPH_KEYS), self._lab.path(host, _CEPH_KEYS))
            self._lab.path(host, "/etc/fstab").write_text("", encoding="ascii")

    def boot_script(self, host: str) -> str:
        return "mkdir -p /run/ceph /var/log/ceph"

    def share_path(self, name: str) -> str:
        return f"/{name}"

    def host_with_mount(self, node: str) -> str:
        mount = "ceph-fuse --client_acl_type=posix_acl --fuse_disable_pagecache=true /cluster >/dev/null 2>&1"
        self._lab.wait_for(
            "ceph", f"mkdir -p /cluster; mountpoint -q /cluster || {mount}; mountpoint /cluster"
        )
        return "ceph"


class Gluster(ClusterFileSystem):
    """A replicated GlusterFS volume with a brick on each of the first three nodes."""

    title = "GlusterFS"
    driver = "glusterfs"
    packages = ("glusterfs-server",)
    fsal_package = "nfs-ganesha-gluster"
    nfs_versions = (3,)

    @property
    def _brick_hosts(self) -> Sequence[str]:
        return self.servers or self._lab.nodes[:_REPLICAS]

    def create(self) -> None:
        first, *others = self._brick_hosts
        for host in self._brick_hosts:
            self._lab.shell(host, _START_GLUSTERD)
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
        backups = f",backup-volfile-servers={':'.join(others)}" if others else ""
        # The source has the same name on all nodes, because Samba's module fileid makes file ids from it.
        self._write_fstab(f"{first}:/nas", "glusterfs", GLUSTER_MOUNT + backups)

    def boot_script(self, host: str) -> str:
        return f"{_START_GLUSTERD if host in self._brick_hosts else _GLUSTER_DIRECTORIES}; {_MOUNT}"

    def wait_healthy(self) -> None:
        first, *others = self._brick_hosts
        if others:
            healed = "gluster volume heal nas info | grep -c '^Number of entries: 0$'"
            self._lab.wait_for(first, f'gluster volume heal nas; test "$({healed})" = {1 + len(others)}')

    def stall(self) -> None:
        self._lab.shell(self._brick_hosts[-1], "pkill -STOP -x glusterfsd")

    def resume(self) -> None:
        self._lab.shell(self._brick_hosts[-1], "pkill -CONT -x glusterfsd")


class GlusterServers(Gluster):
    """The same volume, with its bricks on three hosts that are not nodes."""

    title = "GlusterFS on other hosts"
    servers = tuple(f"fs{number}" for number in range(_REPLICAS))


class SanFileSystem(ClusterFileSystem):
    """A file system with DLM on a disk that all nodes share. Pacemaker mounts it."""

    driver = "dlm"
    is_in_kernel = True
    has_pacemaker = True
    #: Type and options of the mount, and the command that formats the disk for a number of nodes.
    _kind: ClassVar[str]
    _options: ClassVar[str]
    _format: ClassVar[str]

    def create(self) -> None:
        lab = self._lab
        pacemaker.install(lab)
        for host in lab.nodes:
            lab.shell(host, pacemaker.START)
        command = self._format.format(nodes=len(lab.nodes), cluster=pacemaker.CLUSTER_NAME)
        lab.shell(lab.nodes[0], f"{command} {SHARED_DISK}")
        pacemaker.configure(
            lab, device=SHARED_DISK, directory="/cluster", fstype=self._kind, options=self._options
        )

    def boot_script(self, host: str) -> str:
        return f"{pacemaker.START}; mountpoint /cluster"

    def wait_healthy(self) -> None:
        for host in self._lab.nodes:
            self._lab.wait_for(host, "mountpoint /cluster")

    def stall(self) -> None:
        raise LabError("cannot stall the shared disk: it has no server")

    def resume(self) -> None:
        """It cannot stall."""


class Gfs2(SanFileSystem):
    title = "GFS2"
    packages = ("gfs2-utils", *pacemaker.PACKAGES)
    _kind, _options = "gfs2", "noatime,acl"
    _format = "mkfs.gfs2 -OKq -J 32 -j {nodes} -p lock_dlm -t {cluster}:nas"


class Ocfs2(SanFileSystem):
    title = "OCFS2 with DLM"
    #: The tools load these libraries by the names that only the packages for developers have.
    packages = ("ocfs2-tools", "libdlm-dev", "libcmap-dev", *pacemaker.PACKAGES)
    _kind, _options = "ocfs2", "noatime,acl"
    _format = "mkfs.ocfs2 -q -J size=32M -N {nodes} --cluster-stack=pcmk --cluster-name={cluster} --force"


FILE_SYSTEMS: Final[dict[str, type[ClusterFileSystem]]] = {
    "shared": SharedDirectory,
    "cephfs": CephFs,
    "cephfs-kernel": KernelCephFs,
    "vfs-ceph": VfsCeph,
    "gfs2": Gfs2,
    "ocfs2": Ocfs2,
    "gluster": Gluster,
    "gluster-servers": GlusterServers,
}
