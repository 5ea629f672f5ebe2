# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS exports: list, add, change and remove them on all nodes."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.commands.serving import find_serving_node, stale_warnings
from ctdbpy.admin.node_actions import run_on_node, run_on_nodes
from ctdbpy.admin.shares import directories
from ctdbpy.admin.shares.directories import Usage
from ctdbpy.admin.shares.setup import active_nodes, enable_script, require_all
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.services.nfs import managed_exports
from ctdbpy.services.nfs.export_table import Export, normalize_clients
from ctdbpy.services.nfs.managed_exports import SCRIPT, NfsState
from ctdbpy.services.nfs.servers.base import ConfiguredExport
from ctdbpy.services.smb import managed_shares
from ctdbpy.services.storage.shared_directory import normalize, overlaps


@dataclass(frozen=True, slots=True)
class NfsExport(Answer):
    """An NFS export, and the space on its file system.

    Attributes:
        export_id: NFS-Ganesha's `Export_Id`, or the kernel's numeric `fsid`.
        root_squash: Unknown for an export that was made by hand.
        is_managed: False if it was made by hand. Such an export is never changed or removed.
        problem: What keeps clients from using it on the node that has answered.
        is_full: It is writable, and its file system is full.
    """

    path: str
    export_id: int | None
    clients: tuple[str, ...]
    is_read_only: bool
    root_squash: bool | None
    is_managed: bool
    size_bytes: int | None
    free_bytes: int | None
    problem: str
    is_full: bool = False


@dataclass(frozen=True, slots=True)
class NfsExports(Answer):
    """The NFS exports, sorted by path."""

    exports: tuple[NfsExport, ...]
    warnings: tuple[str, ...] = ()


@command("Exports", Role.VIEW)
def list_(cluster: Cluster) -> NfsExports:
    """Show the NFS exports and their free space."""
    pnn, outage = find_serving_node(cluster.connection)
    state = run_on_node(cluster.connection, pnn, managed_exports.inspect, cached=bool(outage))
    mounted = [each["path"] for each in state["by_hand"] if each["is_mounted"]]
    usages = directories.measure(cluster, pnn, mounted + [each["path"] for each in state["managed"]])

    def describe(export: Export | ConfiguredExport, root_squash: bool | None) -> NfsExport:
        path = export["path"]
        usage = usages.get(path, Usage())
        problem = state["refused"].get(path, "") if state["is_running"] else "the NFS server does not run"
        return NfsExport(
            path=path,
            export_id=export["export_id"],
            clients=tuple(export["clients"]),
            is_read_only=export["read_only"],
            root_squash=root_squash,
            is_managed=root_squash is not None,
            size_bytes=usage.size_bytes,
            free_bytes=usage.free_bytes,
            is_full=usage.is_full and not export["read_only"],
            problem=usage.problem(is_read_only=export["read_only"]) or problem,
        )

    rows = [describe(each, each["root_squash"]) for each in state["managed"]]
    rows += [describe(each, None) for each in state["by_hand"]]
    return NfsExports(tuple(sorted(rows, key=lambda each: each.path)), stale_warnings(outage))


@command("Exports", Role.ADMINISTER)
def add(
    cluster: Cluster,
    *,
    path: str,
    clients: tuple[str, ...],
    owner: str = "",
    group: str = "",
    read_only: bool = False,
    root_squash: bool = True,
) -> Done:
    """Export a directory by NFS on all nodes. The first export enables 60.nfs.

    Args:
        path: A directory on the cluster file system. It is created if needed.
        clients: Addresses, networks such as 192.0.2.0/24, host names, @netgroups, or '*' for all.
        owner: The user or uid that owns a new or empty directory.
        group: The group or gid that can write to a new or empty directory. Default for a new one without an
            owner: 'users'.
        read_only: Clients cannot write.
        root_squash: A client's root counts as an anonymous user.
    """
    path, allowed = normalize(path), normalize_clients(clients)
    connection, nodes, states = cluster.connection, active_nodes(cluster), _inspect(cluster)
    _check_new_export(cluster, path, states)
    directory = directories.verify(
        cluster, path, owner=owner, group=group, default_group="users", read_only=read_only
    )
    used_ids = [each["export_id"] or 0 for state in states.values() for each in state["by_hand"]]
    with ExitStack() as undo:
        notes = []
        if not all(each["is_enabled"] for each in states.values()):
            enable_script(cluster, SCRIPT, undo)
            notes.append(f"{SCRIPT} is enabled")
        notes += directories.create(cluster, directory)
        run_on_node(
            connection,
            connection.pnn,
            managed_exports.add,
            path=path,
            clients=allowed,
            read_only=read_only,
            root_squash=root_squash,
            used_ids=used_ids,
        )
        undo.callback(run_on_nodes, connection, nodes, managed_exports.apply)
        undo.callback(run_on_node, connection, connection.pnn, managed_exports.remove, path=path)
        if errors := _apply(cluster, path):
            raise ClientError(f"cannot export {path!r}: {errors[0]}")
        undo.pop_all()
    if any(view["is_fuse"] for view in directory.views):
        notes.append("WARNING: it is on a FUSE mount, so clients may get stale file handles after a failover")
    if any(each["has_warnings"] for each in states.values()):
        notes.append("the server's settings need changes for failover: see 'ctdbctl config check'")
    return Done("; ".join([f"{path!r} is exported to {', '.join(allowed)}", *notes]))


@command("Exports", Role.ADMINISTER)
def set_(
    cluster: Cluster,
    *,
    path: str,
    clients: tuple[str, ...] = (),
    read_only: bool | None = None,
    root_squash: bool | None = None,
) -> Done:
    """Change an export on all nodes, also for clients that have mounted it.

    Args:
        clients: Addresses, networks, host names, @netgroups, or '*' for all. Replaces the list.
        read_only: Clients cannot write.
        root_squash: A client's root counts as an anonymous user.
    """
    if not clients and read_only is None and root_squash is None:
        raise InvalidArgument(f"cannot change {path!r}: no setting is given")
    allowed = normalize_clients(clients) if clients else []
    connection, old = cluster.connection, _find_managed(cluster, path)
    path = old["path"]
    run_on_node(
        connection,
        connection.pnn,
        managed_exports.set_,
        path=path,
        clients=allowed,
        read_only=read_only,
        root_squash=root_squash,
    )
    if errors := _apply(cluster, path):
        run_on_node(
            connection,
            connection.pnn,
            managed_exports.set_,
            path=path,
            clients=old["clients"],
            read_only=old["read_only"],
            root_squash=old["root_squash"],
        )
        _apply(cluster, path)
        raise ClientError(f"cannot change {path!r}, it keeps its settings: {errors[0]}")
    return Done(f"the export {path!r} is changed")


@command("Exports", Role.ADMINISTER, confirm="the NFS clients of '{path}' will lose access; its files stay")
def remove(cluster: Cluster, *, path: str) -> Done:
    """Remove an export from all nodes. No file is deleted."""
    path = _find_managed(cluster, path)["path"]
    run_on_node(cluster.connection, cluster.connection.pnn, managed_exports.remove, path=path)
    if errors := _apply(cluster, path):
        raise ClientError(f"{path!r} is removed, but may be served until the next health check: {errors[0]}")
    return Done(f"{path!r} is no longer exported; its files stay")


def _inspect(cluster: Cluster) -> dict[int, NfsState]:
    return require_all(run_on_nodes(cluster.connection, active_nodes(cluster), managed_exports.inspect))


def _check_new_export(cluster: Cluster, path: str, states: Mapping[int, NfsState]) -> None:
    for pnn, state in states.items():
        if not state["is_installed"]:
            hint = (
                "nfs-ganesha and nfs-ganesha-vfs"
                if state["is_ganesha"]
                else f"nfs-kernel-server, or: 'ctdbctl config set CTDB_NFS_SERVER ganesha --script {SCRIPT}'"
            )
            raise ClientError(f"cannot export {path!r}: node {pnn} lacks the NFS server; install {hint}")
        if state["by_hand"] and state["is_running"] and not state["is_enabled"]:
            raise ClientError(
                f"cannot export {path!r}: node {pnn} serves NFS without {SCRIPT}; "
                "enable that script first, which restarts the server"
            )
        by_hand = [each["path"] for each in state["by_hand"] if each["is_mounted"]]
        managed_exports.check_no_overlap(path, by_hand + [each["path"] for each in state["managed"]])
    for share in run_on_node(cluster.connection, cluster.connection.pnn, managed_shares.list_):
        if share["is_mounted"] and not share["has_posix_locks"] and overlaps(path, share["path"]):
            raise ClientError(
                f"cannot export {path!r}: the share {share['share']!r} has 'posix locking = no', "
                "so NFS and SMB clients could lock the same range"
            )


def _find_managed(cluster: Cluster, path: str) -> Export:
    # All nodes are asked, because one of an older release would ignore the change.
    state = _inspect(cluster)[cluster.connection.pnn]
    for export in state["managed"]:
        if Path(export["path"]) == Path(path):
            return export
    if any(Path(each["path"]) == Path(path) for each in state["by_hand"]):
        raise ClientError(f"cannot change {path!r}: it was made by hand; edit the NFS server's files")
    raise NotFound(f"cannot find the export {path!r}; see 'ctdbctl export list'")


def _apply(cluster: Cluster, path: str) -> list[str]:
    """Have all nodes apply the table. Returns their errors, without those of other exports."""
    cluster.progress("all NFS servers have the change")
    refused, errors = run_on_nodes(cluster.connection, active_nodes(cluster), managed_exports.apply)
    errors |= {pnn: each[path] for pnn, each in refused.items() if path in each}
    return [f"node {pnn}: {error}" for pnn, error in errors.items()]
