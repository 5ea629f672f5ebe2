# SPDX-License-Identifier: GPL-3.0-or-later
"""SMB shares: list, add, change and remove them on all nodes."""

from __future__ import annotations

import os
from contextlib import ExitStack
from dataclasses import dataclass

from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.commands.serving import find_serving_node, stale_warnings
from ctdbpy.admin.node_actions import run_on_node, run_on_nodes
from ctdbpy.admin.shares import directories
from ctdbpy.admin.shares.directories import SharedDirectory, Usage
from ctdbpy.admin.shares.setup import (
    active_nodes,
    all_nodes,
    inspect_samba,
    revert_samba,
    set_up_samba,
)
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.services.smb import managed_shares
from ctdbpy.services.smb.managed_shares import Settings, ShareEntry
from ctdbpy.services.smb.setup import record_setup
from ctdbpy.services.storage.shared_directory import normalize


@dataclass(frozen=True, slots=True)
class SmbShare(Answer):
    """An SMB share, and the space on its file system.

    Attributes:
        allow: The users and @groups who may connect; empty for all.
        is_managed: False if it was made by hand. Such a share is never changed or removed.
        problem: What keeps clients from using it on the node that has answered.
        is_full: It is writable, and its file system is full.
        is_checked: The health checks look at its directory. They cannot for `[homes]`, for example.
    """

    share: str
    path: str
    comment: str
    is_read_only: bool
    is_browseable: bool
    allow: tuple[str, ...]
    is_continuous: bool
    is_managed: bool
    size_bytes: int | None
    free_bytes: int | None
    problem: str
    is_full: bool = False
    is_checked: bool = True


@dataclass(frozen=True, slots=True)
class SmbShares(Answer):
    """The SMB shares, sorted by name."""

    shares: tuple[SmbShare, ...]
    warnings: tuple[str, ...] = ()


@command("Shares", Role.VIEW)
def list_(cluster: Cluster) -> SmbShares:
    """Show the SMB shares and their free space."""
    pnn, outage = find_serving_node(cluster.connection)
    entries = run_on_node(cluster.connection, pnn, managed_shares.list_, cached=bool(outage))
    usages = directories.measure(cluster, pnn, (each["path"] for each in entries if each["is_mounted"]))
    rows = []
    for each in sorted(entries, key=lambda each: each["share"].casefold()):
        usage = usages[each["path"]] if each["is_mounted"] else Usage()
        rows.append(
            SmbShare(
                share=each["share"],
                path=each["path"],
                comment=each["comment"],
                is_read_only=each["is_read_only"],
                is_browseable=each["is_browseable"],
                allow=tuple(each["allow"]),
                is_continuous=each["is_continuous"],
                is_managed=each["is_managed"],
                size_bytes=usage.size_bytes,
                free_bytes=usage.free_bytes,
                is_full=usage.is_full and not each["is_read_only"],
                is_checked=each.get("is_checked", True),
                problem=usage.problem(is_read_only=each["is_read_only"]) or each["problem"],
            )
        )
    return SmbShares(tuple(rows), stale_warnings(outage))


@command("Shares", Role.ADMINISTER)
def add(
    cluster: Cluster,
    *,
    share: str,
    path: str,
    owner: str = "",
    group: str = "",
    comment: str = "",
    read_only: bool = False,
    browseable: bool = True,
    allow: tuple[str, ...] = (),
) -> Done:
    """Share a directory by SMB on all nodes.

    The first share also sets up Samba for the cluster, and restarts an smbd that was not clustered.

    Args:
        path: A directory on the cluster file system. It is created if needed.
        owner: The user who owns a new or empty directory.
        group: The group that can write to a new or empty directory. Default for a new one without an owner:
            'users', or the domain's users.
        comment: The description that clients see.
        read_only: Clients cannot write.
        browseable: Clients see it in the list of shares.
        allow: Only these users or @groups may connect.
    """
    path = normalize(path)
    settings = Settings(
        comment=comment, read_only=read_only, browseable=browseable, allow=list(allow) or None
    )
    managed_shares.to_parameters(settings)
    managed_shares.check_new_name(share)
    connection, states = cluster.connection, inspect_samba(cluster)
    managed_shares.check_new_name(share, (name for each in states.values() for name in each["sections"]))
    default_group = states[connection.pnn]["default_group"]
    directory = directories.verify(
        cluster, path, owner=owner, group=group, default_group=default_group, read_only=read_only
    )
    fileid = _fileid_algorithm(
        directory, has_module=all(each["has_fileid_module"] for each in states.values())
    )
    with ExitStack() as undo:
        setup_notes = set_up_samba(cluster, undo, states)
        notes = directories.create(cluster, directory)
        run_on_node(
            connection,
            connection.pnn,
            managed_shares.add,
            share=share,
            path=path,
            settings=settings,
            fileid=fileid,
        )
        undo.pop_all()
    return _reload(cluster, f"{path!r} is shared as {share!r}", *notes, *setup_notes)


@command("Shares", Role.ADMINISTER)
def set_(
    cluster: Cluster,
    *,
    share: str,
    comment: str | None = None,
    read_only: bool | None = None,
    browseable: bool | None = None,
    allow: tuple[str, ...] = (),
    allow_all: bool = False,
) -> Done:
    """Change a share on all nodes. Connected clients keep their access until they reconnect.

    Args:
        comment: The description that clients see.
        read_only: Clients cannot write.
        browseable: Clients see it in the list of shares.
        allow: Only these users or @groups may connect. Replaces the list.
        allow_all: All users may connect.
    """
    if allow and allow_all:
        raise InvalidArgument(f"cannot change {share!r}: give --allow or --allow-all, not both")
    users = list(allow) if allow or allow_all else None
    settings = Settings(comment=comment, read_only=read_only, browseable=browseable, allow=users)
    if not managed_shares.to_parameters(settings):
        raise InvalidArgument(f"cannot change {share!r}: no setting is given")
    share = _find_managed(cluster, share)["share"]
    run_on_node(
        cluster.connection, cluster.connection.pnn, managed_shares.set_, share=share, settings=settings
    )
    return _reload(cluster, f"{share!r} is changed for new connections")


@command("Shares", Role.ADMINISTER, confirm="the clients of '{share}' will be disconnected; its files stay")
def remove(cluster: Cluster, *, share: str) -> Done:
    """Remove a share from all nodes, and disconnect its clients. No file is deleted."""
    entry = _find_managed(cluster, share)
    share = entry["share"]
    run_on_node(cluster.connection, cluster.connection.pnn, managed_shares.remove, share=share)
    return _reload(cluster, f"{share!r} is removed; its files stay in {entry['path']!r}", removed=share)


@command("Shares", Role.ADMINISTER)
def setup(cluster: Cluster) -> Done:
    """Set up Samba on all nodes, as the first share does."""
    all_nodes(cluster)
    with ExitStack() as undo:
        notes = set_up_samba(cluster, undo, inspect_samba(cluster))
        run_on_node(cluster.connection, cluster.connection.pnn, record_setup, is_set_up=True)
        undo.pop_all()
    return _reload(cluster, "Samba is set up on all nodes", *notes)


@command("Shares", Role.ADMINISTER, confirm="no node will serve the shares in the registry any more")
def undo_setup(cluster: Cluster) -> Done:
    """Remove ctdbctl's lines from smb.conf on all nodes.

    Where they made Samba clustered, smbd is stopped and 50.samba is disabled. Files and the registry stay.
    """
    if not revert_samba(cluster):
        return Done("nothing to undo: smb.conf has no lines of ctdbctl")
    return _reload(
        cluster, "ctdbctl's lines are removed from smb.conf; 'ctdbctl share setup' adds them again"
    )


def _find_managed(cluster: Cluster, share: str) -> ShareEntry:
    active_nodes(cluster)
    for each in run_on_node(cluster.connection, cluster.connection.pnn, managed_shares.list_):
        if each["share"].lower() != share.lower():
            continue
        if not each["is_managed"]:
            raise ClientError(f"cannot change {share!r}: it was made by hand; use smb.conf or 'net conf'")
        return each
    raise NotFound(f"cannot find the share {share!r}; see 'ctdbctl share list'")


def _fileid_algorithm(directory: SharedDirectory, *, has_module: bool) -> str:
    """How Samba identifies the file system."""
    if has_module and directory.agrees_on("fsname"):
        return "fsname"
    if has_module and directory.agrees_on("fsid"):
        return "fsid"
    # Without a block device, the kernel picks a number at each mount. Equal numbers are then a coincidence.
    if directory.agrees_on("device") and os.major(directory.views[0]["device"]):
        return ""
    repair = "mount it from the same source" if has_module else "install samba-vfs-modules"
    raise ClientError(
        f"cannot share {directory.path!r}: its device number can differ between the nodes, "
        f"so they would not see each other's locks; {repair} on all nodes"
    )


def _reload(cluster: Cluster, *sentences: str, removed: str = "") -> Done:
    """Tell the nodes of a change. It is committed, so a failure here is only a note."""
    _, errors = run_on_nodes(
        cluster.connection, active(cluster.nodes()), managed_shares.reload, removed=removed
    )
    notes = [f"open connections to node {pnn} may not notice: {error}" for pnn, error in errors.items()]
    return Done("; ".join([*sentences, *notes]))
