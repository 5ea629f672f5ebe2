# SPDX-License-Identifier: GPL-3.0-or-later
"""Whether the nodes' NFS servers can serve a new export, by which FSAL, and what holds for its locks."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from pathlib import PurePosixPath
from typing import Final

from ctdbpy.config.schema.storage import CEPHFS, GLUSTERFS
from ctdbpy.services.nas.entries import NFS, Export
from ctdbpy.services.nfs.locking import nlm_forwarding
from ctdbpy.services.nfs.managed_exports import NfsState
from ctdbpy.services.nfs.servers import ganesha_acls
from ctdbpy.services.nfs.servers.ganesha_acls import AclFault
from ctdbpy.services.storage import locations, shared_directory

_FSALS: Final = {CEPHFS: "CEPH", GLUSTERFS: "GLUSTER"}


def why_not_export(path: str, pnn: int, state: NfsState) -> str:
    """Why a node's server cannot get this export, or ""."""
    if not state["is_installed"]:
        ganesha = f"nfs-ganesha and {_package(path)}"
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


def choose_fsal(path: str, states: Collection[NfsState]) -> dict[str, str] | None:
    """`Export.fsal` for a directory. None if the servers have to use the mount. Raises ServiceError."""
    name = _FSALS.get(locations.kind_of(path))
    if name is None or not states or not all(name in each["fsals"] for each in states):
        return None
    place = locations.locate(path)
    if place.kind == CEPHFS:
        return {"Name": name, "Path": place.path, "User_Id": place.user} | (
            {"Filesystem": place.name} if place.name else {}
        )
    # The volume's servers know each other, so each node can ask its own, and needs no other to be up.
    server = "localhost" if all(each["has_glusterd"] for each in states) else place.server
    return {"Name": name, "Path": place.path, "Hostname": server, "Volume": place.name}


def why_not_forward(states: Mapping[int, NfsState | None], addresses: Mapping[int, str]) -> str:
    """Why the first export cannot enable 61.nlm-forward on these nodes, or "". addresses: of all nodes."""
    for pnn, state in sorted(states.items()):
        if state is None:
            return f"node {pnn} does not serve NFS"
        if reason := state.get("why_not_forward", "an older release runs"):
            return f"on node {pnn}, {reason}"
    return nlm_forwarding.why_not_between(addresses) or nlm_forwarding.why_not_on_link(addresses.values())


def fuse_warning(path: str) -> str:
    """For an export that uses a FUSE mount."""
    repair = f"; install {_package(path)} on all nodes, and add it again" if locations.kind_of(path) else ""
    return f"WARNING: it is on a FUSE mount, so clients may get stale file handles after a failover{repair}"


def prepare_acls(export: Export, states: Collection[NfsState]) -> Iterator[str]:
    """Fit the ACL of a new export's directory to these servers. Yields what they will still get wrong."""
    fsal = (export.fsal or {}).get("Name", "VFS")
    faults = {each.get("acl_faults", {}).get(fsal) for each in states}
    if AclFault.IGNORES_ACLS in faults:
        yield (
            "WARNING: this NFS-Ganesha ignores ACLs, so NFS clients can open folders that an ACL closes; "
            f"if you use ACLs, {ganesha_acls.REPAIRS[fsal]}"
        )
    if (fault := AclFault.NEEDS_ACCESS_ACL) in faults:
        ganesha_acls.complete(export.path)
        if example := ganesha_acls.find_misread(export.path, fault):
            yield f"WARNING: {ganesha_acls.describe(fault, fsal, export.path, example)}"
    if AclFault.IGNORES_MODE in faults and ganesha_acls.find_misread(export.path, AclFault.IGNORES_MODE, 0):
        yield (
            "this NFS-Ganesha gives a new file all that the directory's default ACL allows, "
            "also if the client asks for a private one"
        )


def describe_locks(export: Export, share: str, *, is_managed: bool) -> str:
    """What holds for files that are both in an export and in a share."""
    both = f"the share {share!r} and {export} have files in common"
    if (export.fsal or {}).get("Name") == _FSALS[GLUSTERFS]:
        return f"WARNING: {both}, but on GlusterFS, NFS clients can get locks that SMB clients hold"
    caching = (
        "the share gets 'oplocks = no' if either is writable, so that SMB clients cache no data or locks"
        if is_managed
        else "SMB clients cache data and locks unless the share has 'oplocks = no'"
    )
    return (
        f"{both}: byte-range locks hold between SMB and NFS, but SMB's share modes and Deny entries "
        f"do not bind NFS clients; {caching}"
    )


def _package(path: str) -> str:
    return f"nfs-ganesha-{_FSALS.get(locations.kind_of(path), 'VFS').lower()}"
