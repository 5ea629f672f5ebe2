# SPDX-License-Identifier: GPL-3.0-or-later
"""Plans the exports of a change: whether the servers can serve them, by which FSAL, and with which locks.

A client takes its file handles to the next node. So the plan chooses one FSAL for all nodes, when the export
is added, and stores it in the entry. The FSALs CEPH and GLUSTER count only if all active nodes have them.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.config.schema.storage import CEPHFS, GLUSTERFS
from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.nas.core import directories
from ctdbpy.nas.core.facts import DirectoryFacts
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.refusal import blaming
from ctdbpy.nas.core.steps import Operation
from ctdbpy.nas.core.value import LOCK_FORWARDING, NFS, select
from ctdbpy.nas.kinds.export import release_0_4, tree
from ctdbpy.nas.kinds.export.model import CEPH, GLUSTER, VFS, Export
from ctdbpy.nas.kinds.service import Service
from ctdbpy.servers.facts import nfs_servers
from ctdbpy.servers.facts.directories import at_and_above, overlaps
from ctdbpy.servers.facts.locations import DirectLocation
from ctdbpy.servers.facts.nfs_servers import GLUSTER_CRASHES, AclFault, NfsState
from ctdbpy.servers.nfs.export_table import admits_own_node, names_own_node
from ctdbpy.wire.script_reports import format_advice

FSALS: Final = {CEPHFS: CEPH, GLUSTERFS: GLUSTER}

#: By node, the server of each that has to run one.
_States = Mapping[int, NfsState]


def plan_exports(plan: Plan) -> None:
    """Complete the exports of a change, and add lock forwarding with the first one. Raises Refused."""
    states = {pnn: check["nfs"] for pnn, check in plan.facts.nodes.items() if check["nfs"]}
    for state in states.values():
        for each in state["by_hand"]:
            plan.used_ids.append(each["export_id"] or 0)

    new = list(filter(plan.has_new_path, plan.wanted(Export).values()))
    if new:
        unlocked = plan.facts.configuration.without_posix_locks()
        for export in new:
            with blaming(export.key):
                _require_possible(plan, export, states)
                _require_locks(plan, export.path, unlocked)
                plan.put(_plan_new(plan, export, states.values()))
        _require_room_on_ceph(plan, states)
        _plan_servers(plan, new, states.values())
    for key, export in plan.wanted(Export).items():
        with blaming(key):
            plan.put(_plan_settings(plan, export, states))
    tree.plan_tree(plan, states.values())


def why_not_export(path: str, pnn: int, state: NfsState, kind: str = "") -> str:
    """Why a node's server cannot get this export, or "". kind: that of its file system."""
    if not state["is_installed"]:
        packages = f"nfs-ganesha and {_package(kind)}"
        if not state["is_ganesha"]:
            packages += ", or nfs-kernel-server"
        return f"node {pnn} lacks the NFS server; install {packages}"
    if state["by_hand"] and state["is_running"] and not state["is_enabled"]:
        return f"node {pnn} serves NFS without {NFS}; enable that script first, which restarts the server"
    for each in state["by_hand"]:
        other = repr(each["path"])
        if each["is_mounted"] and each["path"] == path:
            return "it is exported already"
        if each["is_mounted"] and overlaps(path, each["path"]):
            return f"it overlaps the export {other}"
        if "pseudo" in each and posixpath.normpath(each["pseudo"]) in at_and_above(path):
            return f"NFSv4 clients would look for it inside the export {other}; give that one another Pseudo"
    return ""


def why_not_forward(states: Mapping[int, NfsState | None]) -> str:
    """Why the first export cannot enable 61.nlm-forward on these nodes, or ""."""
    for pnn, state in sorted(states.items()):
        if state is None:
            return f"node {pnn} does not serve NFS"
        reason = state.get("why_not_forward", "an older release runs")
        if reason:
            return f"on node {pnn}, {reason}"
    return ""


# -- a new export --------------------------------------------------------------------------------


def _require_possible(plan: Plan, export: Export, states: _States) -> None:
    """Raise unless all nodes have the directory, and their servers can get it."""
    is_read_only = all(rule.read_only for rule in export.rules)
    directories.require_shared(plan, export.key, export.path, is_read_only=is_read_only)
    for pnn, state in states.items():
        reason = why_not_export(export.path, pnn, state, plan.facts.directories[export.path].kind)
        if reason:
            raise InvalidArgument(f"cannot export {export.path!r}: {reason}")


def _require_locks(plan: Plan, path: str, unlocked: Mapping[str, str | DirectLocation]) -> None:
    """Raise ServiceError if it has files of one of these shares, whose locks NFS clients would not see."""
    for name, shared in unlocked.items():
        if isinstance(shared, str):
            has_common_files = overlaps(path, shared)
            why = "has 'posix locking = no'"
        else:
            has_common_files = any(map(shared.overlaps, plan.facts.directories[path].contents))
            why = f"has some of its files through vfs_{shared.module}"
        if has_common_files:
            raise ServiceError(
                f"cannot export {path!r}: the share {name!r} {why}, "
                "so NFS and SMB clients could lock the same range"
            )


def _plan_new(plan: Plan, export: Export, states: Collection[NfsState]) -> Export:
    """Choose the FSAL, say what follows from it, and prepare the directory."""
    directory = plan.facts.directories[export.path]
    export = replace(export, fsal=_choose_fsal(directory, states))
    views = plan.facts.views[export.key, export.path].values()
    if not (export.adopted or export.id):
        _require_coherent(plan, export)
    if export.fsal is None and any(view["is_fuse"] for view in views):
        plan.warn(_fuse_warning(directory.kind))
    if export.fsal_name == GLUSTER:
        if _some_have(states, "crashes_on_gluster"):
            raise ServiceError(f"cannot export {export.path!r}: {format_advice(GLUSTER_CRASHES)}")
        plan.note("clients mount it by NFSv3, because NFSv4 locks are unsafe on GlusterFS")
        # That FSAL grants locks that GlusterFS denies, so one node has to grant all of them.
        _forward_locks(plan)
    if names_own_node(export.clients) and admits_own_node(export.to_row()):
        plan.warn(
            "127.0.0.1 gets 'rw,no_root_squash,secure', because each node locks a file through its server"
        )
    if export.fsal and not _all_have(states, "mounts_by_pseudo"):
        plan.note(f"NFSv3 clients mount it as {export.fsal['Path']!r}; see 'mount_path_pseudo'")

    if not directories.plan_owners(plan, export, Operation.SET_OWNER):
        plan.directory_notes.append(directories.KEPT)
    _plan_acls(plan, export, states)
    return export


def _require_coherent(plan: Plan, export: Export) -> None:
    """Raise ServiceError if the file system would lose the writes or the locks of NFS clients."""
    # An FSAL of its own bypasses the node's mount, but not the options of a volume.
    directories.require_coherent(plan, export, [codes.VOLUME_OPTION_UNSAFE.name] if export.fsal else None)
    views = plan.facts.views[export.key, export.path].values()
    if plan.facts.is_cluster and any(view.get("has_local_locks") for view in views):
        raise ServiceError(
            f"cannot export {export.path!r}: on OCFS2 with o2cb, clients of two nodes get the same lock; "
            "use its stack pcmk, or GFS2"
        )


def _choose_fsal(directory: DirectoryFacts, states: Collection[NfsState]) -> dict[str, str] | None:
    """The parameters with which the servers reach the file system. None if they have to use the mount."""
    name = FSALS.get(directory.kind)
    if name is None or not states or not all(name in each["fsals"] for each in states):
        return None
    place = directory.location
    if place is None:
        raise ServiceError(f"cannot find the process that serves '{directory.mount}'")
    fsal = {"Name": name, "Path": place.path}
    if place.kind == CEPHFS:
        fsal["User_Id"] = place.user
        if place.name:
            fsal["Filesystem"] = place.name
    else:
        # The volume's servers know each other, so each node can ask its own, and needs no other to be up.
        fsal["Hostname"] = "localhost" if _all_have(states, "has_glusterd") else place.server
        fsal["Volume"] = place.name
    return fsal


def _fuse_warning(kind: str) -> str:
    text = "it is on a FUSE mount, so clients may get stale file handles after a failover"
    if kind:
        text += f"; install {_package(kind)} on all nodes, and add it again"
    return text


def _plan_acls(plan: Plan, export: Export, states: Collection[NfsState]) -> None:
    """Fit the directory's ACL to servers that would refuse all users. `acl_leaks` has the other faults."""
    fsal = export.fsal_name
    misread = plan.facts.directories[export.path].misread
    faults = {each.get("acl_faults", {}).get(fsal) for each in states}
    if AclFault.NEEDS_ACCESS_ACL in faults:
        plan.add_directory_step(export, Operation.COMPLETE_ACL)
        example = misread.get(AclFault.NEEDS_ACCESS_ACL)
        if example:
            plan.warn(
                format_advice(nfs_servers.describe(AclFault.NEEDS_ACCESS_ACL, fsal, export.path, example))
            )


# -- settings ------------------------------------------------------------------------------------


def _plan_settings(plan: Plan, export: Export, states: _States) -> Export:
    """Check the fields that change against the servers and the file system."""
    old = plan.document.find(export)
    for pnn, state in states.items():
        reason = _why_not_understood(export, state) or _why_not_set(export, old, state)
        if reason:
            raise ServiceError(f"cannot export {export.path!r} in this way: on node {pnn}, {reason}")
    directories.require_supported(plan, export, "export")

    if not _some_have(states.values(), "is_ganesha"):
        return export
    if _all_have(states.values(), "keeps_unknown_users"):
        # One with an id is in use, or comes from a dump.
        if not export.id and export.manage_gids is None:
            return replace(export, manage_gids=True)
    elif export.manage_gids and not (old and old.manage_gids):
        plan.warn("users whose uid the nodes do not know lose their groups; NFS-Ganesha 4 refuses them")
    return export


def _why_not_understood(export: Export, state: NfsState) -> str:
    """Why a node would ignore a part of an export, or ""."""
    if not state.get("can_nest") and release_0_4.reduced(export) != export:
        return "an older release runs; upgrade it first"
    if export.mount_path and not state.get("has_mount_paths"):
        return "an older release runs; upgrade it first"
    if state["is_ganesha"] and not export.adopted:
        for rule in export.rules:
            for name in rule.further:
                return f"NFS-Ganesha has no option {name!r}"
    return ""


def _why_not_set(export: Export, old: Export | None, state: NfsState) -> str:
    """Why a server cannot have a setting that is new to an export, or ""."""
    had_kerberos = old is not None and old.uses_kerberos
    if export.uses_kerberos and not had_kerberos and not state.get("has_kerberos"):
        return "Kerberos needs a domain; see 'ctdbctl domain join'"
    if export.versions and (old is None or export.versions != old.versions):
        served = [3] if export.fsal_name == GLUSTER else state["versions"]
        missing = set(export.versions).difference(served)
        if missing:
            return f"the server cannot offer it by NFSv{min(missing)}"
        if not state["is_ganesha"] and export.versions != served:
            return "the kernel's server has the same versions for all exports; see [nfsd] in nfs.conf"
    possible = (None, old and old.manage_gids, state.get("manages_gids"))
    if not state["is_ganesha"] and export.manage_gids not in possible:
        return "the kernel's server looks up groups for all exports or none; see 'manage-gids' in nfs.conf"
    return ""


# -- the servers ---------------------------------------------------------------------------------


def _require_room_on_ceph(plan: Plan, states: _States) -> None:
    """Refuse growth above a server's limit for the FSAL CEPH. A cluster that is above it can still change."""
    before = {each.key: each for each in plan.document.values(Export)}
    after = select(Export, {**before, **plan.changes})
    had = sum(each.fsal_name == CEPH for each in before.values())
    count = sum(each.fsal_name == CEPH for each in after.values())
    for pnn, state in sorted(states.items()):
        most = state.get("ceph_exports_max")
        if most and count > max(most, had):
            raise InvalidArgument(
                f"cannot have {count} exports on CephFS: the most is {most} with the NFS-Ganesha of node "
                f"{pnn}, which starts a client of Ceph for each; export a directory above them instead"
            )


def _plan_servers(plan: Plan, new: Collection[Export], states: Collection[NfsState]) -> None:
    """Add what servers need that start with this change, and say what they lack."""
    if not _some_have(states, "is_enabled"):
        _forward_locks_if_possible(plan)
    has_new_kernel_server = any(each.get("is_new") and not each["is_ganesha"] for each in states)
    if has_new_kernel_server and all(each.privileged_port is not None for each in new):
        plan.note("clients mount it by NFSv3, because the kernel's server loses NFSv4 locks in a failover")
    if _some_have(states, "has_warnings"):
        plan.note("the server's settings need changes for failover: see 'ctdbctl config check'")


def _forward_locks_if_possible(plan: Plan) -> None:
    """Ask for a lock node. Without one, a request that waits in the file system gets a lost node's locks."""
    states = {pnn: check["nfs"] for pnn, check in plan.facts.nodes.items()}
    if _all_have(states.values(), "is_forwarding") or plan.will_have(Service(LOCK_FORWARDING)):
        return
    reason = why_not_forward(states) or plan.facts.why_not_forward
    if reason:
        plan.warn(
            f"NFSv3 clients can lose locks in a failover without {LOCK_FORWARDING}, "
            f"which was not enabled: {reason}"
        )
    else:
        _forward_locks(plan)
        if plan.facts.forwarding_limit:
            plan.warn(plan.facts.forwarding_limit)


def _forward_locks(plan: Plan) -> None:
    """Add the service that sends all NFSv3 lock requests to one node."""
    service = Service(LOCK_FORWARDING)
    if not plan.will_have(service):
        plan.put(service)
        plan.note(f"{LOCK_FORWARDING} is enabled")


def _some_have(states: Collection[NfsState], fact: str) -> bool:
    """Whether a fact is true of any server. A node of an older release may not report it."""
    return any(state.get(fact) for state in states)


def _all_have(states: Collection[NfsState | None], fact: str) -> bool:
    """Whether a fact is true of all nodes. A node without a server has none."""
    return all(state and state.get(fact) for state in states)


def _package(kind: str) -> str:
    """The package with NFS-Ganesha's FSAL for this kind of file system."""
    return f"nfs-ganesha-{FSALS.get(kind, VFS).lower()}"
