# SPDX-License-Identifier: GPL-3.0-or-later
"""Generates, distributes and rotates the cluster key. All functions raise ClientError.

The key file is the only place with a secret. The daemons watch it, and fetch newer keys from each other over
secure links. Where links are not secure, the file is copied by ssh.
"""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import Final

from ctdbpy.client.cluster_keys import NodeKeys, keys_of, newer_than
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.configuration import load
from ctdbpy.config.key_file import MODE, read_keys
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.system.ssh import Host
from ctdbpy.wire.cluster_keys import SECRET_BYTES, ClusterKey, keys_text, new_key, next_ids
from ctdbpy.wire.controls import Control

#: Nodes with secure links fetch new keys automatically within this time.
_PROPAGATION_S: Final = 3.0


def make_first_key(connect: Callable[[], Connection], path: Path) -> ClusterKey:
    """Generate a key on this node, unless it or a connected node has one."""
    if keys := read_keys(path):
        raise ClientError(
            f"cannot make a key: '{path}' has key {keys[0].id} already; "
            "'ctdbctl cluster key rotate' replaces it"
        )
    try:
        with connect() as connection:
            other = newer_than((), keys_of(connection))
    except NoDaemon:
        other = None
    if other is not None:
        raise ClientError(
            f"cannot make a key: node {other.pnn} has key {other.ids[0]} already; "
            "run 'ctdbctl cluster key push' there"
        )
    key = generate_key(())
    _write(path, (key,))
    return key


def outdated_nodes(cluster: Cluster, path: Path, keys: tuple[ClusterKey, ...]) -> list[NodeKeys]:
    """The other nodes that lack these keys, after those with secure links have had time to fetch them."""
    connection, ids = cluster.connection, _ids(keys)
    if newer := newer_than(ids, keys_of(connection)):
        raise ClientError(f"cannot copy '{path}': node {newer.pnn} has a newer one; run this command there")
    if any(node.is_connected and node.ids and node.ids != ids for node in keys_of(connection)):
        deadline_s = time.monotonic() + _PROPAGATION_S
        cluster.until(
            "the other nodes have fetched the key",
            lambda: (
                all(node.ids == ids for node in keys_of(connection)) or time.monotonic() > deadline_s or None
            ),
        )
    return [node for node in keys_of(connection) if node.ids != ids and node.pnn != connection.pnn]


def configured_peers() -> list[NodeKeys]:
    """The other nodes, from this host's configuration. Used when no local daemon runs."""
    nodes = load(Paths.from_environment(os.environ)).nodes
    return [
        NodeKeys(node.pnn, node.address, False, False)
        for node in nodes
        if not node.deleted and not is_local_address(node.address)
    ]


def rotate(
    cluster: Cluster, path: Path, confirm: Callable[[str], None], via: str | None, *, now: bool
) -> tuple[str, list[NodeKeys]]:
    """Replace the key on all nodes. Returns the new key's id, and the nodes that are missing."""
    keys = _newest_keys(cluster, path)
    confirm(f"all nodes replace key {keys[0].id}")
    # Another rotation may have begun or ended before the confirmation.
    keys = require_keys(path)
    if len(keys) == 1:
        keys = (*keys, generate_key(keys))
        _write(path, keys)
    *_, old_id, _new_id = sorted(_ids(keys))
    key_id, missing = _complete_rotation(cluster, path, old_id, via, now=now)
    if now:
        _renew_links(cluster)
    return key_id, missing


def _newest_keys(cluster: Cluster, path: Path) -> tuple[ClusterKey, ...]:
    """This node's keys. During another node's rotation, its daemon needs a moment to fetch the newest."""
    nodes, deadline_s = keys_of(cluster.connection), time.monotonic() + _PROPAGATION_S

    def poll() -> tuple[ClusterKey, ...] | None:
        keys = require_keys(path)
        if not (newer := newer_than(_ids(keys), nodes)):
            return keys
        if time.monotonic() < deadline_s:
            return None
        raise ClientError(f"cannot replace the key: node {newer.pnn} has a newer one; run this command there")

    return cluster.until("this node has the newest key", poll)


def _complete_rotation(
    cluster: Cluster, path: Path, old_id: str, via: str | None, *, now: bool
) -> tuple[str, list[NodeKeys]]:
    """Wait until all nodes use the new key alone; if some are missing, until the others have it.

    The leader advances the rotation. If it does not, as with `--now`, this function does. Returns the new
    key's id, and the missing nodes. If another node has begun a rotation at the same time, its key
    may win, even with a lower id than this node's. So any key that is newer than `old_id` will do.
    """
    stuck_since_s = time.monotonic()
    seen: object = None

    def poll() -> tuple[str, list[NodeKeys]] | None:
        nonlocal stuck_since_s, seen
        # A node may be lost at any step. If the others dropped the old key then, it could not return.
        all_nodes = keys_of(cluster.connection)
        nodes = [node for node in all_nodes if node.knows_keys]
        missing = [node for node in all_nodes if not node.knows_keys]
        keys = read_keys(path)
        ids = _ids(keys)
        state = (ids, [node.ids for node in nodes])
        if state != seen:
            stuck_since_s, seen = time.monotonic(), state
        outdated = [node for node in nodes if node.ids != ids]
        if not outdated:
            if len(ids) == 1 and ids[0] > old_id:
                return ids[0], missing if now else []
            if missing and not now:
                return max(ids), missing
            following = next_ids(ids)
            if time.monotonic() - stuck_since_s > _PROPAGATION_S / 2:
                _write(path, tuple(each for name in following for each in keys if each.id == name))
        elif time.monotonic() - stuck_since_s > _PROPAGATION_S:
            stuck_since_s = time.monotonic()
            for node in _without_secure_link(outdated, cluster.connection.pnn):
                if failure := copy_to_node(node, path, keys, via):
                    raise ClientError(
                        f"the new key is not in use yet, because {failure}; repair that, "
                        "and run this command again"
                    )
        return None

    return cluster.until(f"all nodes have replaced key {old_id}", poll)


def _without_secure_link(nodes: Collection[NodeKeys], own: int) -> list[NodeKeys]:
    """Nodes that do not get newer keys from the daemon of node `own`: the link between them is not secure."""
    return [
        node for node in nodes if node.pnn != own and (node.links is None or own not in node.links.secure)
    ]


def _renew_links(cluster: Cluster) -> None:
    """Replace all connections between nodes, one at a time. No session key then derives from the old key."""
    connected = [node.pnn for node in keys_of(cluster.connection) if node.is_connected]
    for pnn in connected:
        for other in connected:
            if other != pnn:
                cluster.progress(f"node {pnn} has a new connection to node {other}")
                cluster.connection.ask(Control.RENEW_LINK, other, destnode=pnn)


# -- the file -----------------------------------------------------------------------------------------


def key_path() -> Path:
    return Paths.from_environment(os.environ).cluster_key


def require_keys(path: Path) -> tuple[ClusterKey, ...]:
    keys = read_keys(path)
    if not keys:
        raise ClientError(
            f"this node has no '{path}'; 'ctdbctl cluster key make' makes the first key of a cluster"
        )
    return keys


def generate_key(known: Collection[ClusterKey]) -> ClusterKey:
    return new_key(known, time.time(), secrets.token_bytes(SECRET_BYTES))


def _write(path: Path, keys: tuple[ClusterKey, ...]) -> None:
    try:
        path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        replace_file(Path(os.path.realpath(path)), keys_text(keys).encode(), MODE)
    except OSError as error:
        raise ClientError(f"cannot write '{path}': {error.strerror}") from error


def copy_to_node(node: NodeKeys, path: Path, keys: tuple[ClusterKey, ...], via: str | None) -> str:
    """Write the key file on another host. Returns the error, or ""."""
    try:
        Host.at(node.address, via=via, name=node.pnn).put(path, keys_text(keys).encode(), MODE)
    except ClientError as error:
        return f"'{path}' cannot be copied to node {node.pnn} at {node.address}: {error}"
    return ""


def _ids(keys: Iterable[ClusterKey]) -> tuple[str, ...]:
    return tuple(each.id for each in keys)
