# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS exports: list, add, change and remove them on all nodes."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.commands.serving import find_serving_node, stale_warnings
from ctdbpy.admin.nas.change import (
    Changes,
    Current,
    Outcome,
    change,
    drop,
    put,
    require_ready,
    run_here,
    watch,
)
from ctdbpy.admin.nas.usage import Usage, measure
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.services.nas import export_adoption
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import NFS, Export
from ctdbpy.services.nfs import export_table, managed_exports
from ctdbpy.services.nfs.export_table import normalize_clients
from ctdbpy.services.nfs.servers.base import ConfiguredExport
from ctdbpy.services.runtime.node_actions import run_on_node
from ctdbpy.services.storage.shared_directory import normalize


@dataclass(frozen=True, slots=True)
class NfsExport(Answer):
    """An NFS export, and the space on its file system.

    Attributes:
        export_id: NFS-Ganesha's `Export_Id`, or the kernel's numeric `fsid`.
        root_squash: Unknown for an export that was made by hand.
        is_managed: False if it was made by hand. Such an export is never changed or removed.
        problem: What keeps clients from using it on the node that has answered.
        is_full: It is writable, and its file system is full.
        privileged_port: Clients have to call from a port below 1024. Unknown for an export by hand.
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
    privileged_port: bool | None = None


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
    usages = measure(cluster, pnn, mounted + [each["path"] for each in state["managed"]])

    def describe(export: export_table.Export | ConfiguredExport, root_squash: bool | None) -> NfsExport:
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

    rows = [
        replace(
            describe(each, each["root_squash"]),
            privileged_port=each.get("privileged_port", not state["is_ganesha"]),
        )
        for each in state["managed"]
    ]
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
    privileged_port: bool = True,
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
        privileged_port: Clients have to call from a port below 1024. Otherwise any user of a client can claim
            to be another user.
    """
    new = Export(normalize(path), normalize_clients(clients), read_only, root_squash, owner, group)
    new = replace(new, privileged_port=privileged_port)

    def edit(current: Current) -> Changes:
        if current.document.find(new):
            raise InvalidArgument(f"cannot export {new.path!r}: it is exported already")
        return put(new)

    outcome = change(cluster, edit, scripts=[NFS])
    outcome.require_success(f"cannot export {new.path!r}")
    text = f"{new.path!r} is exported to {', '.join(new.clients)}"
    return Done(outcome.describe(text), warning=outcome.warning)


@command("Exports", Role.ADMINISTER)
def set_(
    cluster: Cluster,
    *,
    path: str,
    clients: tuple[str, ...] = (),
    read_only: bool | None = None,
    root_squash: bool | None = None,
    privileged_port: bool | None = None,
) -> Done:
    """Change an export on all nodes, also for clients that have mounted it.

    Args:
        clients: Addresses, networks, host names, @netgroups, or '*' for all. Replaces the list.
        read_only: Clients cannot write.
        root_squash: A client's root counts as an anonymous user.
        privileged_port: Clients have to call from a port below 1024. Otherwise any user of a client can claim
            to be another user.
    """
    if not clients and read_only is None and root_squash is None and privileged_port is None:
        raise InvalidArgument(f"cannot change {path!r}: no setting is given")
    allowed = normalize_clients(clients) if clients else []
    path = str(Path(path))

    def edit(current: Current) -> Changes:
        old = _find_managed(cluster, current, path)
        return put(
            replace(
                old,
                clients=allowed or old.clients,
                read_only=old.read_only if read_only is None else read_only,
                root_squash=old.root_squash if root_squash is None else root_squash,
                privileged_port=old.privileged_port if privileged_port is None else privileged_port,
            )
        )

    outcome = change(cluster, edit)
    outcome.require_success(f"cannot change {path!r}, it keeps its settings")
    return Done(f"the export {path!r} is changed", warning=outcome.warning)


@command("Exports", Role.ADMINISTER)
def adopt(cluster: Cluster, *, path: str) -> Done:
    """Take over an export that was made by hand, so that ctdbctl can change it.

    Its settings and its clients' mounts stay as they are. Its lines in the server's files become comments.

    Args:
        path: Its directory on the nodes.
    """
    require_ready(cluster)
    outcome, path = Outcome(Document()), normalize(path)
    try:
        revision = run_here(cluster, export_adoption.commit, path=path)
    except ClientError as error:
        raise ClientError(f"cannot adopt {path!r}: {error}") from None
    watch(cluster, revision, outcome)
    if refusal := run_here(cluster, managed_exports.inspect)["refused"].get(path):
        raise ClientError(f"{path!r} is adopted, but the server refuses its new text: {refusal}")
    return Done(f"the export {path!r} is adopted", warning=outcome.warning)


@command("Exports", Role.ADMINISTER, confirm="the NFS clients of '{path}' will lose access; its files stay")
def remove(cluster: Cluster, *, path: str) -> Done:
    """Remove an export from all nodes. No file is deleted."""
    path = str(Path(path))
    outcome = change(cluster, lambda current: drop(_find_managed(cluster, current, path)))
    return Done(f"{path!r} is no longer exported; its files stay", warning=outcome.warning)


def _find_managed(cluster: Cluster, current: Current, path: str) -> Export:
    if export := current.document.find(Export(path, [])):
        return export
    if any(
        Path(each["path"]) == Path(path) for each in run_here(cluster, managed_exports.inspect)["by_hand"]
    ):
        raise ClientError(f"cannot change {path!r}: it was made by hand; see 'ctdbctl export adopt'")
    raise NotFound(f"cannot find the export {path!r}; see 'ctdbctl export list'")
