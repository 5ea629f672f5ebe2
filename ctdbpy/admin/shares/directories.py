# SPDX-License-Identifier: GPL-3.0-or-later
"""The directories of shares and exports, as all nodes see them. All functions raise ClientError."""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

from ctdbpy.admin.node_actions import run_on_node, run_on_nodes
from ctdbpy.admin.shares.setup import absent_nodes, active_nodes, require_all
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError
from ctdbpy.services.storage import shared_directory, space
from ctdbpy.services.storage.shared_directory import DirectoryView


@dataclass(frozen=True, slots=True)
class SharedDirectory:
    """A path that all active nodes share. It need not exist yet. owners: for messages."""

    path: str
    views: list[DirectoryView]
    owners: str

    def agrees_on(self, field: Literal["device", "fsname", "fsid"]) -> bool:
        """Whether all nodes identify the file system alike."""
        return len({view[field] for view in self.views}) == 1


@dataclass(frozen=True, slots=True)
class Usage:
    """The file system of a directory."""

    size_bytes: int | None = None
    free_bytes: int | None = None
    error: str = ""
    write_error: str = ""
    is_full: bool = False

    def problem(self, *, is_read_only: bool) -> str:
        """What keeps clients from using a share or export of it, or ""."""
        return self.error or ("" if is_read_only else self.write_error)


def verify(
    cluster: Cluster, path: str, *, owner: str, group: str, default_group: str, read_only: bool
) -> SharedDirectory:
    """Check that the active nodes share the path, and agree on the ids of its owner and group."""
    connection, nodes, token = cluster.connection, active_nodes(cluster), secrets.randbits(48)
    cluster.progress("all nodes have checked the directory")
    try:
        is_marked = run_on_node(connection, connection.pnn, shared_directory.mark, path=path, token=token)
        views = require_all(
            run_on_nodes(
                connection,
                nodes,
                shared_directory.inspect,
                path=path,
                token=token,
                owner=owner,
                group=group,
                default_group=default_group,
            )
        )
    finally:
        run_on_nodes(connection, [connection.pnn], shared_directory.unmark, path=path, token=token)
    own = views[connection.pnn]
    if not is_marked and not (read_only and own["exists"]):
        raise ClientError(f"cannot write to {path!r}: its file system is read-only")
    if len(nodes) == 1 and own["is_local"] and absent_nodes(cluster):
        raise ClientError(f"cannot use {path!r}: it is on this node's own disk")
    for pnn, view in views.items():
        looks_shared = view["inode"] == own["inode"] and not view["is_local"]
        if view is not own and not (view["has_marker"] if is_marked else looks_shared):
            raise ClientError(
                f"cannot use {path!r}: node {pnn} and node {connection.pnn} do not share it; "
                "mount the cluster file system at the same place on all nodes, and give a path on it"
            )
        if view["ids"] != own["ids"]:
            raise ClientError(
                f"cannot use this owner or group: it has different ids on nodes {pnn} and {connection.pnn}"
            )
    if not (own["exists"] or owner or group):
        group = default_group
    owners = [f"{kind} '{name}'" for kind, name in (("user", owner), ("group", group)) if name]
    return SharedDirectory(path, list(views.values()), " and ".join(owners))


def create(cluster: Cluster, directory: SharedDirectory) -> list[str]:
    """Create the directory if needed, and set its owners. Returns notes for the administrator."""
    connection, (uid, gid) = cluster.connection, directory.views[0]["ids"]
    unchecked = [f"node {pnn} is out of service and was not checked" for pnn in absent_nodes(cluster)]
    if not directory.owners:
        return ["the directory keeps its permissions", *unchecked]
    run_on_node(connection, connection.pnn, shared_directory.create, path=directory.path, uid=uid, gid=gid)
    return [f"the directory belongs to {directory.owners}", *unchecked]


def measure(cluster: Cluster, pnn: int, directories: Iterable[str]) -> dict[str, Usage]:
    """The usage by directory. A file system that hangs gives errors in the result, not an exception."""
    paths = sorted(set(directories))
    try:
        results = run_on_node(cluster.connection, pnn, space.measure, paths=paths) if paths else []
    except ClientError as error:
        return dict.fromkeys(paths, Usage(error=f"free space is unknown: {error}"))
    return {
        path: Usage(error=f"cannot reach its directory: {each['error']}")
        if each["error"]
        else Usage(
            each["size_bytes"],
            each["free_bytes"],
            write_error=space.write_error(each),
            is_full=each["used_percent"] == 100,
        )
        for path, each in zip(paths, results, strict=True)
    }
