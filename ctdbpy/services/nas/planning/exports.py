# SPDX-License-Identifier: GPL-3.0-or-later
"""Plans the exports of a change: whether the servers can serve them, by which FSAL, and with which locks."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import PurePosixPath
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.config.schema.storage import CEPHFS, GLUSTERFS
from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.services.facts.locations import DirectLocation
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.entries import LOCK_FORWARDING, NFS, Export, Service, Share
from ctdbpy.services.nas.planning import directories
from ctdbpy.services.nas.planning.facts import DirectoryFacts
from ctdbpy.services.nas.planning.plan import Plan, blaming
from ctdbpy.services.nas.steps import Operation
from ctdbpy.services.nfs.managed_exports import NfsState
from ctdbpy.services.nfs.servers import ganesha_acls
from ctdbpy.services.nfs.servers.ganesha_acls import AclFault
from ctdbpy.services.nfs.servers.ganesha_risks import GLUSTER_CRASHES
from ctdbpy.services.storage import shared_directory
from ctdbpy.wire.script_reports import format_advice

_FSALS: Final = {CEPHFS: "CEPH", GLUSTERFS: "GLUSTER"}


def plan_exports(plan: Plan) -> None:
    """Raises Refused."""
    states = {pnn: each["nfs"] for pnn, each in plan.facts.nodes.items() if each["nfs"]}
    plan.used_ids = [each["export_id"] or 0 for state in states.values() for each in state["by_hand"]]
    if new := {key: each for key, each in plan.wanted(Export).items() if plan.has_new_path(each)}:
        unlocked = plan.facts.configuration.without_posix_locks()
        for key, export in new.items():
            with blaming(key):
                plan.changes[key] = _plan_export(plan, export, states, unlocked)
        _plan_servers(plan, new.values(), states.values())
    for key, export in plan.wanted(Export).items():
        with blaming(key):
            plan.changes[key] = _plan_settings(plan, export, states)
    _note_common_files(plan)


def why_not_export(path: str, pnn: int, state: NfsState, kind: str = "") -> str:
    """Why a node's server cannot get this export, or "". kind: that of its file system."""
    if not state["is_installed"]:
        ganesha = f"nfs-ganesha and {_package(kind)}"
        return f"node {pnn} lacks the NFS server; install {ganesha}" + (
            "" if state["is_ganesha"] else ", or nfs-kernel-server"
        )
    if state["by_hand"] and state["is_running"] and not state["is_enabled"]:
        return f"node {pnn} serves NFS without {NFS}; enable that script first, which restarts the server"
    for each in state["by_hand"]:
        other = repr(each["path"])
        if each["is_mounted"] and shared_directory.overlaps(path, each["path"]):
            return "it is exported already" if each["path"] == path else f"it overlaps the export {other}"
        if "pseudo" in each and PurePosixPath(path).is_relative_to(each["pseudo"]):
            return f"NFSv4 clients would look for it inside the export {other}; give that one another Pseudo"
    return ""


def why_not_forward(states: Mapping[int, NfsState | None]) -> str:
    """Why the first export cannot enable 61.nlm-forward on these nodes, or ""."""
    for pnn, state in sorted(states.items()):
        if state is None:
            return f"node {pnn} does not serve NFS"
        if reason := state.get("why_not_forward", "an older release runs"):
            return f"on node {pnn}, {reason}"
    return ""


def _plan_export(
    plan: Plan, export: Export, states: Mapping[int, NfsState], unlocked: Mapping[str, str | DirectLocation]
) -> Export:
    path, directory = export.path, plan.facts.directories[export.path]
    for pnn, state in states.items():
        if reason := why_not_export(path, pnn, state, directory.kind):
            raise InvalidArgument(f"cannot export {path!r}: {reason}")
    for name, shared in unlocked.items():
        if isinstance(shared, str):
            overlaps, why = shared_directory.overlaps(path, shared), "has 'posix locking = no'"
        else:
            overlaps = any(map(shared.overlaps, directory.contents))
            why = f"has some of its files through vfs_{shared.module}"
        if overlaps:
            raise ServiceError(
                f"cannot export {path!r}: the share {name!r} {why}, "
                "so NFS and SMB clients could lock the same range"
            )
    export = replace(export, fsal=(fsal := _choose_fsal(directory, states.values())))
    views = plan.facts.views[entries.key_of(export), path].values()
    if fsal is None and any(view["is_fuse"] for view in views):
        plan.warn(_fuse_warning(directory.kind))
    elif fsal and fsal["Name"] == _FSALS[GLUSTERFS]:
        plan.note("clients mount it by NFSv3, because NFSv4 locks are unsafe on GlusterFS")
        if any(each.get("crashes_on_gluster") for each in states.values()):
            plan.warn(format_advice(GLUSTER_CRASHES))
        # That FSAL grants locks that GlusterFS denies, so one node has to grant all of them.
        _forward_locks(plan)
    if fsal and not all(each["mounts_by_pseudo"] for each in states.values()):
        plan.note(f"NFSv3 clients mount it as {fsal['Path']!r}; see 'mount_path_pseudo'")
    if not directories.plan_owners(plan, export):
        plan.directory_notes.append(directories.KEPT)
    _plan_acls(plan, export, states.values())
    return export


def _plan_settings(plan: Plan, export: Export, states: Mapping[int, NfsState]) -> Export:
    """Check the fields that change against the servers and the file system."""
    old = plan.document.find(export) or Export("", [])
    for pnn, state in states.items():
        if reason := _why_not_set(export, old, state):
            raise ServiceError(f"cannot export {export.path!r} in this way: on node {pnn}, {reason}")
    if directory := plan.facts.directories.get(export.path):
        for reason in filter(None, (directory.unsupported.get(each, "") for each in export.storage_needs)):
            raise ServiceError(f"cannot export {export.path!r} in this way: {reason}")
        if export.snapshots and directory.has_open_snapshots:
            plan.warn(format_advice(codes.SNAPSHOTS_UNPROTECTED(mount_point=directory.mount)))
    is_ganesha = any(each["is_ganesha"] for each in states.values())
    is_safe = all(each.get("keeps_unknown_users") for each in states.values())
    # One with an id is in use, or comes from a dump.
    if is_ganesha and is_safe and not export.id and export.manage_gids is None:
        return replace(export, manage_gids=True)
    if is_ganesha and not is_safe and export.manage_gids and not old.manage_gids:
        plan.warn("users whose uid the nodes do not know lose their groups; NFS-Ganesha 4 refuses them")
    return export


def _why_not_set(export: Export, old: Export, state: NfsState) -> str:
    if export.uses_kerberos and not old.uses_kerberos and not state.get("has_kerberos"):
        return "Kerberos needs a domain; see 'ctdbctl domain join'"
    if export.versions and export.versions != old.versions:
        served = [3] if (export.fsal or {}).get("Name") == _FSALS[GLUSTERFS] else state["versions"]
        if missing := set(export.versions).difference(served):
            return f"the server cannot offer it by NFSv{min(missing)}"
        if not state["is_ganesha"] and export.versions != served:
            return "the kernel's server has the same versions for all exports; see [nfsd] in nfs.conf"
    if not state["is_ganesha"] and export.manage_gids not in (
        None,
        old.manage_gids,
        state.get("manages_gids"),
    ):
        return "the kernel's server looks up groups for all exports or none; see 'manage-gids' in nfs.conf"
    return ""


def _choose_fsal(directory: DirectoryFacts, states: Collection[NfsState]) -> dict[str, str] | None:
    """None if the servers have to use the mount."""
    name = _FSALS.get(directory.kind)
    if name is None or not states or not all(name in each["fsals"] for each in states):
        return None
    if (place := directory.location) is None:
        raise ServiceError(f"cannot find the process that serves '{directory.mount}'")
    if place.kind == CEPHFS:
        return {"Name": name, "Path": place.path, "User_Id": place.user} | (
            {"Filesystem": place.name} if place.name else {}
        )
    # The volume's servers know each other, so each node can ask its own, and needs no other to be up.
    server = "localhost" if all(each["has_glusterd"] for each in states) else place.server
    return {"Name": name, "Path": place.path, "Hostname": server, "Volume": place.name}


def _fuse_warning(kind: str) -> str:
    repair = f"; install {_package(kind)} on all nodes, and add it again" if kind else ""
    return f"it is on a FUSE mount, so clients may get stale file handles after a failover{repair}"


def _plan_acls(plan: Plan, export: Export, states: Collection[NfsState]) -> None:
    """Fit the ACL of the directory to these servers, and say what they will still get wrong."""
    fsal, misread = (export.fsal or {}).get("Name", "VFS"), plan.facts.directories[export.path].misread
    faults = {each.get("acl_faults", {}).get(fsal) for each in states}
    gets_default_acl = export.path in plan.prepared and (export.group or not export.owner)
    if AclFault.IGNORES_ACLS in faults:
        plan.warn(
            "this NFS-Ganesha ignores ACLs, so NFS clients can open folders that an ACL closes; "
            f"if you use ACLs, {ganesha_acls.REPAIRS[fsal]}"
        )
    if (fault := AclFault.NEEDS_ACCESS_ACL) in faults:
        plan.add_step(export, Operation.COMPLETE_ACL, export.path)
        if example := misread.get(fault):
            plan.warn(format_advice(ganesha_acls.describe(fault, fsal, export.path, example)))
    if AclFault.IGNORES_MODE in faults and (gets_default_acl or misread.get(AclFault.IGNORES_MODE)):
        plan.note(
            "this NFS-Ganesha gives a new file all that the directory's default ACL allows, "
            "also if the client asks for a private one"
        )


def _plan_servers(plan: Plan, new: Collection[Export], states: Collection[NfsState]) -> None:
    if not any(each["is_enabled"] for each in states):
        _forward_locks_if_possible(plan)
    has_new_kernel_server = any(each.get("is_new") and not each["is_ganesha"] for each in states)
    if has_new_kernel_server and all(each.privileged_port is not None for each in new):
        plan.note("clients mount it by NFSv3, because the kernel's server loses NFSv4 locks in a failover")
    if any(each["has_warnings"] for each in states):
        plan.note("the server's settings need changes for failover: see 'ctdbctl config check'")


def _forward_locks_if_possible(plan: Plan) -> None:
    """Without a lock node, a request that waits in the file system for a lost node gets its locks."""
    states = {pnn: each["nfs"] for pnn, each in plan.facts.nodes.items()}
    is_forwarding = all(each and each.get("is_forwarding") for each in states.values())
    if is_forwarding or plan.will_have(Service(LOCK_FORWARDING)):
        return
    if reason := why_not_forward(states) or plan.facts.why_not_forward:
        plan.warn(
            f"NFSv3 clients can lose locks in a failover without {LOCK_FORWARDING}, "
            f"which was not enabled: {reason}"
        )
    else:
        _forward_locks(plan)


def _forward_locks(plan: Plan) -> None:
    if not plan.will_have(service := Service(LOCK_FORWARDING)):
        plan.changes[entries.key_of(service)] = service
        plan.note(f"{LOCK_FORWARDING} is enabled")


def _note_common_files(plan: Plan) -> None:
    """Say what holds between SMB and NFS, for the first new entry that both will serve."""
    configuration = plan.facts.configuration
    new = {e.name: e.path for e in plan.wanted(Share).values() if plan.has_new_path(e) and not e.client}
    served = {
        name: each.directory for name in configuration.sections if (each := configuration.directory_of(name))
    }
    for export in (*plan.document.values(Export), *plan.wanted(Export).values()):
        for name, path in (served | new if plan.has_new_path(export) else new).items():
            if shared_directory.overlaps(export.path, path):
                is_managed = name in new or plan.document.find(Share(name, "")) is not None
                _note_locks(plan, export, name, is_managed=is_managed)
                return


def _note_locks(plan: Plan, export: Export, share: str, *, is_managed: bool) -> None:
    both = f"the share {share!r} and {export} have files in common"
    if (export.fsal or {}).get("Name") == _FSALS[GLUSTERFS]:
        plan.warn(f"{both}, but on GlusterFS, NFS clients can get locks that SMB clients hold")
        return
    caching = (
        "the share gets 'oplocks = no' if either is writable, so that SMB clients cache no data or locks"
        if is_managed
        else "SMB clients cache data and locks unless the share has 'oplocks = no'"
    )
    plan.note(
        f"{both}: byte-range locks hold between SMB and NFS, but SMB's share modes and Deny entries "
        f"do not bind NFS clients; {caching}"
    )


def _package(kind: str) -> str:
    return f"nfs-ganesha-{_FSALS.get(kind, 'VFS').lower()}"
