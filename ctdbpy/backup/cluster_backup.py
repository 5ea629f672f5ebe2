# SPDX-License-Identifier: GPL-3.0-or-later
"""Backs up a running cluster: fetches each node's files, and copies the databases."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from ctdbpy.backup import creation, link_transfer
from ctdbpy.backup.creation import NodePart, read_part
from ctdbpy.backup.manifest import DamagedBackup, Manifest, NodeEntry
from ctdbpy.client.connection import Connection
from ctdbpy.client.targets import nodes_of, require_active
from ctdbpy.config.configuration import load
from ctdbpy.config.key_file import read_keys
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.nodes import ConfiguredNode
from ctdbpy.errors import ClientError, ConfigError
from ctdbpy.system.ssh import Host, memory_file


def check_target(target: Path, keep: int | None) -> Path:
    """Return the directory into which a backup to `target` is written. Raises ClientError.

    With `keep`, a missing directory is created. Its parent is not: the file system may not be mounted.
    """
    if keep is not None and not os.path.lexists(target):
        try:
            target.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise ClientError(f"cannot create the directory '{target}': {error.strerror}") from error
    is_directory = target.is_dir()
    if keep is not None and not is_directory:
        raise ClientError(f"cannot keep {keep} backups in '{target}': it is not a directory")
    directory = target if is_directory else target.parent
    if not directory.is_dir():
        raise ClientError(f"cannot write '{target}': there is no directory '{directory}'")
    return directory


def create(
    connection: Connection,
    target: Path,
    *,
    keep: int | None,
    key: bytes,
    progress: Callable[[str], None],
    prefix: str = creation.PREFIX,
    check_parts: Callable[[Sequence[NodePart]], list[str]] = lambda _parts: [],
) -> tuple[Path, Manifest, list[Path]]:
    """Write a backup. Returns its path, its manifest, and the deleted old backups. Raises ClientError.

    prefix: of the names in a directory. check_parts: returns what else the backup lacks.
    """
    directory = check_target(target, keep)
    require_active(connection, "back the cluster up")
    nodes = _nodes(connection)
    progress(f"{len(nodes)} nodes have sent their files")
    parts, missing = _fetch_parts(connection, nodes, secrets=bool(key))
    missing += check_parts(parts)
    with ExitStack() as stack:
        try:
            stored, unread = creation.read_databases(
                connection, directory, stack, secrets=bool(key), progress=progress
            )
            missing += unread
            is_whole = not missing and not any(part.missing for part in parts)
            path = (
                creation.new_path(target, is_whole=is_whole, prefix=prefix) if directory == target else target
            )
            progress(f"'{path}' is written")
            manifest = creation.write_cluster(path, parts, stored, missing, key)
            old = creation.prune_backups(directory, keep, prefix) if keep is not None else []
        except OSError as error:
            raise ClientError(f"cannot write the backup into '{directory}': {error.strerror}") from error
    return path, manifest, old


def _nodes(connection: Connection) -> list[ConfiguredNode]:
    """The nodes of the cluster, with the names that its configuration gives them."""
    try:
        names = {each.pnn: each.name for each in load(Paths.from_environment(os.environ)).nodes}
    except ConfigError:
        names = {}
    return [
        ConfiguredNode(each.pnn, each.address.host, name=names.get(each.pnn, ""))
        for each in nodes_of(connection)
    ]


def _fetch_parts(
    connection: Connection, nodes: list[ConfiguredNode], *, secrets: bool
) -> tuple[list[NodePart], list[str]]:
    """Fetch the files of all nodes at the same time.

    Returns a part for each node, and texts about what is missing. A node that sends nothing has a part
    without files.
    """

    def fetch(node: ConfiguredNode) -> NodePart | ClientError:
        try:
            part = _fetch_part(connection.path, node, secrets=secrets)
        except ClientError as error:
            return error
        return replace(part, node=replace(part.node, address=node.address, name=node.name))

    with ThreadPoolExecutor(len(nodes)) as pool:
        answers = list(pool.map(fetch, nodes))
    parts, missing = [], []
    for node, answer in zip(nodes, answers, strict=True):
        if isinstance(answer, ClientError):
            missing.append(f"files of node {node.pnn}: {answer}")
            parts.append(NodePart(NodeEntry(node.pnn, node.address, node.name, "/", "/"), ()))
        else:
            parts.append(answer)
    return parts, missing


def _fetch_part(socket: str, node: ConfiguredNode, *, secrets: bool) -> NodePart:
    """Ask the node's daemon. If there is none, or one of release 0.5 or 0.4, log in. Raises ClientError."""
    try:
        keys = read_keys(Paths.from_environment(os.environ).cluster_key)
        with Connection(socket) as connection:
            return link_transfer.fetch(connection, node.pnn, keys, secrets=secrets)
    except (ClientError, ConfigError) as error:
        link_error = error
    try:
        return _fetch_by_login(node, secrets=secrets)
    except ClientError as error:
        raise ClientError(f"from its daemon: {link_error}; from its host: {error}") from None


def _fetch_by_login(node: ConfiguredNode, *, secrets: bool) -> NodePart:
    args = ["backup", "node-files", str(node.pnn)]
    if secrets:
        args.append("--secrets")
    host = Host.at(node.address)
    with memory_file() as answer:
        answer.write(host.run(host.ctdbctl(*args)))
        answer.flush()
        answer.seek(0)
        try:
            return read_part(answer)
        except DamagedBackup as error:
            raise ClientError(
                f"cannot read what it sends: {error}; does a login there print something?"
            ) from None
