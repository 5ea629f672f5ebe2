# SPDX-License-Identifier: GPL-3.0-or-later
"""The rules that the directories of all kinds of entries share."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import ServiceError
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.steps import Operation
from ctdbpy.nas.core.value import ServedDirectory
from ctdbpy.wire.script_reports import format_advice

KEPT: Final = "the directory keeps its permissions"


def require_shared(plan: Plan, key: str, path: str, *, is_read_only: bool, inner_path: str = "") -> None:
    """Raise ServiceError unless all nodes have the same directory, and the same ids for its owners.

    A directory that the entry had before passes. inner_path: its path in CephFS, if it has no mount.
    """
    views = plan.facts.views.get((key, path))
    if views is None:
        return
    why_read_only = "its file system is read-only"
    repair = "mount the cluster file system at the same place on all nodes, and give a path on it"
    if inner_path:
        path = inner_path
        why_read_only = "its Ceph user may not write there; see 'ceph auth caps'"
        repair = "give all nodes the same ceph.conf"

    pnn = plan.facts.pnn
    own = views[pnn]
    if not own["has_marker"] and not (is_read_only and own["exists"]):
        raise ServiceError(f"cannot write to {path!r}: {why_read_only}")
    if len(views) == 1 and own["is_local"] and plan.facts.absent:
        raise ServiceError(f"cannot use {path!r}: it is on this node's own disk")
    for other, view in views.items():
        if own["has_marker"]:
            is_shared = view["has_marker"]
        else:
            # A read-only file system takes no marker, so there is no proof.
            is_shared = view["inode"] == own["inode"] and not view["is_local"]
        if other != pnn and not is_shared:
            raise ServiceError(f"cannot use {path!r}: node {other} and node {pnn} do not share it; {repair}")
        if view["ids"] != own["ids"]:
            raise ServiceError(
                f"cannot use this owner or group: it has different ids on nodes {other} and {pnn}"
            )


def require_mounted(plan: Plan, directory: str) -> None:
    """Raise ServiceError if only the bare mount point is there."""
    found = plan.facts.directories.get(directory)
    if found is not None and found.missing_mount:
        raise ServiceError(f"cannot use {directory!r}: '{found.missing_mount}' is not mounted")


def require_coherent(plan: Plan, value: ServedDirectory, only: Container[str] | None = None) -> None:
    """Raise ServiceError if clients of two nodes would lose writes in a new directory, without any fault.

    only: the names of the codes that matter to a server that does not use the node's mount.
    """
    if not plan.facts.is_cluster:
        return
    for pnn, view in sorted(plan.facts.views.get((value.key, value.directory), {}).items()):
        for code, text in view.get("losses", {}).items():
            if only is None or code in only:
                raise ServiceError(f"cannot serve {value.path!r}: on node {pnn}, {text}")


def require_supported(plan: Plan, value: ServedDirectory, verb: str) -> None:
    """Raise ServiceError if the file system lacks what an entry needs. Warn of unprotected snapshots."""
    directory = plan.facts.directories.get(value.directory)
    if directory is None:
        return
    for need in value.storage_needs:
        reason = directory.unsupported.get(need)
        if reason:
            raise ServiceError(f"cannot {verb} {value.path!r} in this way: {reason}")
    if value.snapshots and directory.has_open_snapshots:
        plan.warn(format_advice(codes.SNAPSHOTS_UNPROTECTED(mount_point=directory.mount)))


def plan_owners(
    plan: Plan, value: ServedDirectory, operation: Operation, *, has_grantees: bool = False
) -> bool:
    """Give a directory that is new to an entry its permissions. False if it keeps those that it has."""
    require_mounted(plan, value.directory)
    facts = plan.facts
    directory = facts.directories[value.directory]
    if directory.has_files:
        return False
    if value.owner or value.group or has_grantees:
        group = value.group
    elif directory.permissions:
        return False
    elif value.directory in plan.prepared:
        plan.add_directory_step(value, Operation.CREATE)
        return False
    else:
        group = facts.nodes[facts.pnn]["default_groups"][value.KIND]

    uid, gid = facts.views[value.key, value.directory][facts.pnn]["ids"]
    plan.add_directory_step(value, operation, uid, gid if group else -1)
    owners = []
    if value.owner:
        owners.append(f"user '{value.owner}'")
    if group:
        owners.append(f"group '{group}'")
    if owners:
        plan.directory_notes.append(f"the directory belongs to {' and '.join(owners)}")
    return True
