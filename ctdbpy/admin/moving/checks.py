# SPDX-License-Identifier: GPL-3.0-or-later
"""What a move covers, and why it is refused. Functions change nothing, and raise CtdbpyError."""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from ctdbpy.admin.moving import entries
from ctdbpy.admin.nas import change, walks
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.targets import nodes_of
from ctdbpy.config.schema import mounts
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import SAMBA, Export, Share, select
from ctdbpy.nas.move_journal import Move
from ctdbpy.nas.subject import LIST_LUNS
from ctdbpy.runtime import event_scripts
from ctdbpy.servers.facts.directories import at_and_above, overlaps
from ctdbpy.servers.facts.locations import is_within
from ctdbpy.servers.facts.nfs_servers import NfsState
from ctdbpy.servers.nfs.subject import INSPECT_NFS
from ctdbpy.servers.smb import setup as samba
from ctdbpy.servers.storage import acls, shared_directory

_FSTAB: Final = Path("/etc/fstab")
#: The old files get this after their name.
OLD_SUFFIX: Final = ".before-move"


@dataclass(slots=True)
class Survey:
    """What has passed the checks. moves: in the order in which they are done."""

    moves: list[Move] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def require_possible(cluster: Cluster, source: str, destination: str) -> None:
    """The checks that need no entries."""
    if len(nodes_of(cluster.connection)) > 1:
        raise ClientError("cannot move files in a cluster of several nodes: do it before 'ctdbctl node add'")
    if overlaps(source, destination):
        raise InvalidArgument(f"cannot move {source!r} to {destination!r}: one lies in the other")
    if not shutil.which("rsync"):
        raise ClientError("cannot move files: install the package rsync")
    shared_directory.require_servable(destination)


def survey(
    cluster: Cluster, source: str, destination: str, begun: Move | None, *, keeps_paths: bool
) -> Survey:
    """Check all that is served below `source`. begun: an earlier run has left files at its new paths."""
    document = change.read(cluster).document
    found = Survey([Move(source, destination, trees) for trees in _groups(document, source)])
    if not found.moves:
        raise NotFound(f"cannot find a share, an export or a LUN of ctdbctl in {source!r}")
    trees = [tree for move in found.moves for tree in move.trees]
    nfs = change.run_here(cluster, INSPECT_NFS)
    for what, path in _made_by_hand(cluster, document, nfs):
        if any(overlaps(path, tree) for tree in trees):
            raise ClientError(f"cannot move {path!r}: {what} was made by hand; adopt or remove it first")
        if is_within(path, source):
            found.warnings.append(f"{path!r} stays, because {what} was made by hand")

    for move in found.moves:
        require_mounted(move)
        for tree in move.trees:
            if begun is None or begun.new_path(tree) != move.new_path(tree) or tree not in begun.trees:
                _require_unused(move.new_path(tree))
            for other in entries.serving(document, [move.new_path(tree)]).values():
                raise ClientError(f"cannot move {tree!r}: the clients of {other} would get its files")
            _require_no_wider_access(move, tree)
            if os.path.lexists(tree + OLD_SUFFIX):
                raise ClientError(f"cannot move {tree!r}: {tree + OLD_SUFFIX!r} is in the way")
            names = [str(each) for each in entries.serving(document, [tree]).values()]
            found.notes.append(f"{tree!r} goes to {move.new_path(tree)!r}, with {', '.join(names)}")
        values = entries.serving(document, move.trees)
        for share in select(Share, values).values():
            walks.require_finished(cluster, share.name)
            found.warnings += _outdated_options(share, source)
        for export in select(Export, values).values():
            found.warnings += _check_path(move, export, nfs, keeps_paths=keeps_paths)
    return found


def require_mounted(move: Move) -> None:
    """A bare mount point would empty the copy, or get it onto the wrong disk."""
    table = mounts.read_mounts()
    missing = set(mounts.fstab_mount_points(_FSTAB)) - table.keys()
    for tree in move.trees:
        copy = move.new_path(tree)
        for mount_point in missing:
            if overlaps(tree, mount_point) or is_within(copy, mount_point):
                raise ClientError(f"cannot move {tree!r}: {mount_point!r} is not mounted")
        if not os.path.exists(tree) or os.path.realpath(tree) != tree:
            raise ClientError(f"cannot move {tree!r}: it is missing, or leads through a symbolic link")
        old, new = (mounts.containing_mount(each, table) for each in (tree, copy))
        if new is None or new == old or new.mount_point == "/":
            raise ClientError(
                f"cannot move {tree!r} to {copy!r}: that is on the same file system, or on the host's own; "
                "mount the cluster file system first"
            )


def parents_of(move: Move, tree: str) -> list[str]:
    """The directories from the move's source down to the parent of a tree."""
    _tree, *above = at_and_above(tree)
    return [each for each in reversed(above) if is_within(each, move.source)]


def _groups(document: Document, source: str) -> list[list[str]]:
    """The topmost served paths. Those with LUNs of one target are together, so that it closes only once."""
    by_entry = []
    for value in entries.serving(document, [source]).values():
        paths = [each for each in value.trees if overlaps(each, source)]
        for path in paths:
            if not is_within(path, source):
                raise InvalidArgument(f"cannot move only a part of {value}: give {path!r}")
        by_entry.append(paths)
    served = {path for paths in by_entry for path in paths}
    groups: list[set[str]] = []
    for paths in by_entry:
        group = {min(served.intersection(at_and_above(each)), key=len) for each in paths}
        linked = [each for each in groups if each & group]
        groups = [each for each in groups if each not in linked]
        groups.append(group.union(*linked))
    return sorted(map(sorted, groups))


def _made_by_hand(cluster: Cluster, document: Document, nfs: NfsState) -> Iterator[tuple[str, str]]:
    """What else the servers offer, each with its path."""
    if event_scripts.is_enabled(SAMBA):
        configuration = samba.read_configuration()
        for name in configuration.sections:
            served = configuration.directory_of(name)
            if served and not document.get(Share, name):
                yield f"the share {name!r}", served.directory
    for export in nfs["by_hand"]:
        if export["is_mounted"]:
            yield "its export", export["path"]
    for lun in change.run_here(cluster, LIST_LUNS):
        if not lun["is_managed"]:
            yield f"the target {lun['target']!r}", lun["file"]


def _require_unused(copy: str) -> None:
    """The copy would delete what is there."""
    if os.path.lexists(copy) and (not os.path.isdir(copy) or shared_directory.has_files(copy)):
        raise ClientError(
            f"cannot move files to {copy!r}: it has files already; remove them, or give another"
        )
    shared_directory.require_servable(copy)


def _require_no_wider_access(move: Move, tree: str) -> None:
    """A parent that users cannot pass through protects all below it. Those that the move creates do, too."""
    for parent in map(str, Path(tree).parents):
        if _permissions(parent)[0] & stat.S_IXOTH:
            continue
        if not is_within(parent, move.source):
            raise ClientError(
                f"cannot move {tree!r} without {parent!r}, which keeps users out of it; give that directory"
            )
        copy = move.new_path(parent)
        if os.path.exists(copy) and _permissions(copy) != _permissions(parent):
            raise ClientError(
                f"cannot move {parent!r} to {copy!r}, which has other permissions; give a new directory"
            )


def _permissions(directory: str) -> tuple[int, int, int, bytes]:
    status = os.stat(directory)
    return (
        status.st_mode,
        status.st_uid,
        status.st_gid,
        shared_directory.attribute(directory, acls.ACCESS_XATTR),
    )


def _outdated_options(share: Share, source: str) -> list[str]:
    names = [name for name, text in (share.options or {}).items() if source in text]
    return [f"the option {name!r} of {share} names {source!r}: change it" for name in names]


def _check_path(move: Move, export: Export, nfs: NfsState, *, keeps_paths: bool) -> list[str]:
    """Refuse a change of the path that clients mount, or warn of it."""
    reason = _why_path_changes(move, export, nfs)
    if not reason:
        return []
    text = f"clients of {export} have to mount {move.new_path(export.path)!r}, because {reason}"
    if keeps_paths:
        raise ClientError(f"cannot move, nothing was changed: {text}; --allow-new-paths accepts that")
    return [text]


def _why_path_changes(move: Move, export: Export, nfs: NfsState) -> str:
    """Why the server cannot offer the new directory by the old path, or ""."""
    versions = set(export.versions or nfs["versions"])
    if nfs["is_ganesha"]:
        if 3 in versions and not nfs["mounts_by_pseudo"]:
            return "NFS-Ganesha has no 'mount_path_pseudo = true' for NFSv3"
        return ""
    if 4 in versions and not export.v4_root:
        return "the kernel's server cannot keep a path for NFSv4"
    if any(os.path.ismount(tree) and is_within(export.path, tree) for tree in move.trees):
        return "the kernel's server needs a link in the place of its mount point"
    return ""
