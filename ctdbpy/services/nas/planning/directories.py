# SPDX-License-Identifier: GPL-3.0-or-later
"""The rules that the directories of all kinds of entries share."""

from __future__ import annotations

from ctdbpy.errors import ServiceError
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.entries import Export, Share
from ctdbpy.services.nas.planning.plan import Plan
from ctdbpy.services.nas.steps import Operation

KEPT = "the directory keeps its permissions"


def require_shared(plan: Plan, key: str, path: str) -> None:
    """Raise ServiceError unless all nodes have the same directory, and the same ids for its owners."""
    pnn, views, value = plan.facts.pnn, plan.facts.views[key, path], plan.changes[key]
    own = views[pnn]
    is_marked = own["has_marker"]
    is_read_only = value.read_only if isinstance(value, Share) else True
    if isinstance(value, Export):
        is_read_only = all(each.read_only for each in value.rules)
    why_read_only = "its file system is read-only"
    repair = "mount the cluster file system at the same place on all nodes, and give a path on it"
    if isinstance(value, Share) and value.client:
        path, why_read_only = value.path, "its Ceph user may not write there; see 'ceph auth caps'"
        repair = "give all nodes the same ceph.conf"
    if not is_marked and not (is_read_only and own["exists"]):
        raise ServiceError(f"cannot write to {path!r}: {why_read_only}")
    if len(views) == 1 and own["is_local"] and plan.facts.absent:
        raise ServiceError(f"cannot use {path!r}: it is on this node's own disk")
    for other, view in views.items():
        looks_shared = view["inode"] == own["inode"] and not view["is_local"]
        if view is not own and not (view["has_marker"] if is_marked else looks_shared):
            raise ServiceError(f"cannot use {path!r}: node {other} and node {pnn} do not share it; {repair}")
        if view["ids"] != own["ids"]:
            raise ServiceError(
                f"cannot use this owner or group: it has different ids on nodes {other} and {pnn}"
            )


def plan_owners(plan: Plan, value: Share | Export) -> bool:
    """Give a directory that is new to an entry its permissions. False if it keeps those that it has."""
    facts, place = plan.facts, entries.directory_key(value)
    directory = facts.directories[place]
    is_named = bool(value.owner or value.group or (isinstance(value, Share) and value.grantees))
    is_default = not (is_named or directory.permissions or place in plan.prepared)
    if directory.has_files or not (is_named or is_default):
        return False
    group = facts.nodes[facts.pnn]["default_groups"][value.KIND] if is_default else value.group
    uid, gid = facts.views[entries.key_of(value), place][facts.pnn]["ids"]
    operation = Operation.GRANT if isinstance(value, Share) and value.acls else Operation.SET_OWNER
    plan.add_step(value, operation, value.path, uid, gid if group else -1)
    if owners := [f"{what} '{name}'" for what, name in (("user", value.owner), ("group", group)) if name]:
        plan.directory_notes.append(f"the directory belongs to {' and '.join(owners)}")
    return True
