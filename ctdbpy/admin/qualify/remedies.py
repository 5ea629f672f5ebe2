# SPDX-License-Identifier: GPL-3.0-or-later
"""Which setting of a file system to change if a test fails on it.

The settings of GlusterFS and MooseFS were tried with Debian's packages: see the manual's known issues.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from ctdbpy.conditions import codes

_GLUSTER_DATA: Final = (
    "gluster volume set VOLUME performance.write-behind off performance.quick-read off "
    "performance.open-behind off performance.md-cache-timeout 0 cluster.eager-lock off "
    "features.cache-invalidation on features.cache-invalidation-timeout 600 "
    "performance.cache-invalidation on; and mount it with "
    "-o direct-io-mode=enable,attribute-timeout=0,entry-timeout=0,auto-invalidation=yes on all nodes"
)
_MOOSEFS_DATA: Final = (
    "mount it with -o mfscachemode=DIRECT,mfsdirentrycacheto=0 on all nodes, and test with --full"
)
_CEPH_LOST: Final = "set 'storage driver' to 'cephfs', and test again while the daemons run"
_CEPH_GROWN: Final = (
    "this kernel's client trusts the size that it has seen last, and no option changes that: let all clients "
    "of such a program use the same public address"
)
_GLUSTER_LOST: Final = (
    "with bricks on the nodes, set 'storage driver' to 'glusterfs', and test again while the daemons run; "
    "otherwise: gluster volume set VOLUME server.tcp-user-timeout 12 server.keepalive-time 5"
)
_OCFS2_LOCKS: Final = (
    "with its own cluster stack (o2cb), OCFS2 has byte-range locks on each node only: use it with pacemaker "
    "and DLM (O2CB_STACK=pcmk), or use another file system"
)
_OCFS2_APPEND: Final = (
    "OCFS2 takes the offset for O_APPEND from the node's cache, and no option changes that: append to each "
    "file on one node only, or call fstat under the lock before each write"
)
_OCFS2_RENAME: Final = (
    "if the kernel logs 'Corrupt state (nlink = 0', it takes a deleted file that is still open for a damaged "
    "one: use a kernel without that fault, or GFS2"
)

#: Kind of file system ("" for any), start of a test's name, and the advice. The first match counts.
_REMEDIES: Final[tuple[tuple[str, str, str], ...]] = (
    ("ceph", "locks.silent", _CEPH_LOST),
    ("ceph", "data.grown", _CEPH_GROWN),
    ("fuse.ceph-fuse", "locks.silent", _CEPH_LOST),
    ("fuse.ceph-fuse", "data.append", "append to each file on one node only, or test the kernel's client"),
    ("fuse.ceph-fuse", "data.mapped", ""),
    ("fuse.ceph-fuse", "data.", codes.CEPH_FUSE_PAGE_CACHE.repair),
    ("fuse.glusterfs", "locks.silent", _GLUSTER_LOST),
    ("fuse.glusterfs", "data.mapped", ""),
    ("fuse.glusterfs", "data.", _GLUSTER_DATA),
    ("fuse.glusterfs", "names.rename", _GLUSTER_DATA),
    ("fuse.glusterfs", "files.acl", "mount it with the option acl"),
    ("fuse.mfs", "data.counter", _MOOSEFS_DATA),
    ("fuse.mfs", "data.turns", _MOOSEFS_DATA),
    ("ocfs2", "locks.", _OCFS2_LOCKS),
    ("ocfs2", "data.append", _OCFS2_APPEND),
    ("ocfs2", "names.rename", _OCFS2_RENAME),
    ("nfs", "", "nodes must not share files by NFS: use a cluster file system"),
    ("nfs4", "", "nodes must not share files by NFS: use a cluster file system"),
    ("", "locks.silent", "set a 'storage driver', or shorten the file system's timeout for lost clients"),
)


def file_system_type(mount: Mapping[str, str]) -> str:
    """The kind of a file system. MooseFS calls itself just `fuse`, and names itself in the source."""
    kind = mount.get("kind", "")
    return "fuse.mfs" if kind == "fuse" and mount.get("source", "").startswith("mfs#") else kind


def remedy(kinds: Iterable[str], test: str) -> str:
    """The advice for a test that has failed on file systems of these kinds, "" if none is known."""
    known = {*kinds, ""}
    return next((text for kind, prefix, text in _REMEDIES if kind in known and test.startswith(prefix)), "")
