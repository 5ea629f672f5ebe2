# SPDX-License-Identifier: GPL-3.0-or-later
"""What a node tells the plan about its NFS server, and the faults that builds of NFS-Ganesha have."""

from __future__ import annotations

from enum import StrEnum
from typing import Final, NotRequired, TypedDict

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition

GLUSTER_CRASHES: Final = codes.NFS_SERVER_FAULTY(
    fault="GlusterFS crash",
    problem="NFS-Ganesha 5 and 6 crash on GlusterFS when files are looked up twice, renamed or deleted",
    fix="install release 15, which Debian 13 has in its backports",
)


class ManagedExport(TypedDict):
    """An export. export_id: part of each file handle, so it is the same on all nodes and never reused.

    inherited, v4_path: see `nesting.place`. The other fields are as in `nas.entries.Export`.
    """

    path: str
    export_id: int
    clients: list[str]
    read_only: bool
    root_squash: bool
    fsal: NotRequired[dict[str, str]]
    privileged_port: NotRequired[bool]
    options: NotRequired[dict[str, str]]
    sec: NotRequired[str]
    versions: NotRequired[list[int]]
    manage_gids: NotRequired[bool]
    quota: NotRequired[int]
    snapshots: NotRequired[str]
    nested: NotRequired[bool]
    v4_root: NotRequired[bool]
    mount_path: NotRequired[str]
    inherited: NotRequired[list[str]]
    v4_path: NotRequired[str]


class ConfiguredExport(TypedDict):
    """An export in an administrator's own file. is_mounted: its path is a directory of this host.

    pseudo: where NFSv4 clients of NFS-Ganesha find its files.
    location: with the FSAL CEPH or GLUSTER, the kind, name and path of a `Location`.
    """

    path: str
    export_id: int | None
    clients: list[str]
    read_only: bool
    is_mounted: bool
    pseudo: NotRequired[str]
    location: NotRequired[list[str]]


class NfsState(TypedDict):
    """A node's NFS server and its exports. refused: the last result of `apply`.

    fsals: those that NFS-Ganesha has. mounts_by_pseudo: its NFSv3 clients mount the same paths as NFSv4's.
    why_not_forward: why 61.nlm-forward must not be enabled without being asked for, or "".
    acl_faults: see `ganesha_acls.faults`. versions: of NFS. has_kerberos: it has keys, or can get them.
    keeps_unknown_users: with `Manage_Gids`, a user that the node does not know keeps the client's groups.
    manages_gids: the setting of the kernel's server. can_nest: the node runs a release after 0.4.
    ceph_exports_max: how many exports it can have with the FSAL CEPH; 0 if only the cluster's limit applies.
    has_mount_paths: the node runs a release after 0.5.
    """

    is_ganesha: bool
    is_installed: bool
    is_new: bool
    is_enabled: bool
    is_running: bool
    has_warnings: bool
    has_glusterd: bool
    fsals: list[str]
    acl_faults: dict[str, str]
    crashes_on_gluster: bool
    mounts_by_pseudo: bool
    is_forwarding: bool
    why_not_forward: str
    versions: list[int]
    has_kerberos: NotRequired[bool]
    keeps_unknown_users: bool
    manages_gids: bool | None
    can_nest: NotRequired[bool]
    has_mount_paths: NotRequired[bool]
    ceph_exports_max: NotRequired[int]
    refused: dict[str, str]
    managed: list[ManagedExport]
    by_hand: list[ConfiguredExport]


class AclFault(StrEnum):
    """A fault of a FSAL."""

    #: It goes by the mode, whose group bits are the ACL's mask.
    IGNORES_ACLS = "ignores ACLs"
    #: It refuses all users in a directory that has a default ACL, but no access ACL.
    NEEDS_ACCESS_ACL = "needs an access ACL"
    #: Below a default ACL it creates files with the mode 0666, whatever the client has asked for.
    IGNORES_MODE = "ignores the mode"


#: With these, NFS clients get or give access that was not meant.
LEAKING: Final = (AclFault.IGNORES_ACLS, AclFault.IGNORES_MODE)
ACCEPT_LEAK: Final = "the export's option --unsafe-acls accepts that risk"
#: By FSAL, what ends IGNORES_ACLS.
REPAIRS: Final = {
    "VFS": "use Debian 13's nfs-ganesha, or nfs-kernel-server",
    "CEPH": "set 'client_acl_type = posix_acl' in [client] of ceph.conf, and restart each node's ctdbpyd",
}


def describe(fault: str, fsal: str, path: str, example: str) -> Condition:
    """The condition for an export in which `find_misread` has found this example."""
    if fault == AclFault.IGNORES_ACLS:
        return codes.NFS_ACLS_IGNORED(path=path, example=example, fix=REPAIRS[fsal])
    if fault == AclFault.IGNORES_MODE:
        return codes.NFS_MODE_IGNORED(path=path, example=example)
    return codes.NFS_ACL_MISREAD(path=path, example=example)


def describe_leak(fault: str, fsal: str, path: str) -> str:
    """Why an export must not have ACLs with a fault of `LEAKING`, and what works."""
    if fault == AclFault.IGNORES_ACLS:
        harm = f"ignores ACLs, so clients of the export {path!r} could open files that an ACL closes"
        repair = REPAIRS[fsal]
    else:
        harm = f"gives a new file in the export {path!r} all that a default ACL allows, also a private one"
        repair = "use nfs-kernel-server, or go without default ACLs there"
    return f"this NFS-Ganesha {harm}; {repair}"
