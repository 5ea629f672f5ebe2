# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster key`: make, distribute, show and replace the key that all nodes share.

The key file is the only place with a secret. The daemons watch it, and fetch newer keys from each other over
secure links. Where links are not secure, the file is copied by ssh.
"""

from __future__ import annotations

import os
import secrets
import shlex
import subprocess
import time
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

import click

from ctdbpy.admin.ssh import ssh_argv
from ctdbpy.cli.ctdbctl.cluster.group import cluster
from ctdbpy.cli.ctdbctl.framework import tables
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group, watch_option, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session, terminal_width
from ctdbpy.client.cluster_keys import NodeKeys, keys_of, newer_than, unsigned_at
from ctdbpy.client.connection import NoDaemon
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.configuration import load
from ctdbpy.config.key_file import MODE, read_keys
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.wire.cluster_keys import SECRET_BYTES, ClusterKey, keys_text, new_key, next_ids
from ctdbpy.wire.controls import Control

_COPY_TIMEOUT_S: Final = 60.0
#: Nodes with secure links fetch new keys automatically within this time.
_PROPAGATION_S: Final = 3.0

key = group(
    "The key that all nodes share. It protects their links and heartbeats.",
    sections={"In this order": ("make", "push", "status", "rotate")},
)
cluster.add_command(key, "key")

_via_option = click.option(
    "--via",
    metavar="COMMAND",
    help="Reach nodes with this command, for example 'ssh -p 2222 root@{address}'. A shell command is "
    "appended, and the key is its standard input.",
)


@key.command("make")
@click.pass_obj
def make(session: Session) -> None:
    """Generate the cluster's first key, on this node only."""
    path = _path()
    if keys := read_keys(path):
        raise ClientError(
            f"cannot make a key: '{path}' has key {keys[0].id} already; "
            "'ctdbctl cluster key rotate' replaces it"
        )
    try:
        with session.connect() as connection:
            other = newer_than((), keys_of(connection))
    except NoDaemon:
        other = None
    if other is not None:
        raise ClientError(
            f"cannot make a key: node {other.pnn} has key {other.ids[0]} already; "
            "run 'ctdbctl cluster key push' there"
        )
    made = _generate_key(())
    _write(path, (made,))
    session.done(
        f"'{path}' has key {made.id}; 'ctdbctl cluster key push' copies it to the other nodes", key=made.id
    )


@key.command("push")
@_via_option
@yes_option
@click.pass_obj
def push(session: Session, via: str | None) -> int:
    """Copy this node's key file to all other nodes.

    Nodes with secure links fetch it automatically. Others get it by ssh. No daemon needs a restart.
    """
    path = _path()
    keys = _require_keys(path)
    ids = _ids(keys)
    try:
        with session.cluster() as found:
            connection = found.connection
            if newer := newer_than(ids, keys_of(connection)):
                raise ClientError(
                    f"cannot copy '{path}': node {newer.pnn} has a newer one; run this command there"
                )
            if any(node.is_connected and node.ids and node.ids != ids for node in keys_of(connection)):
                _wait_for_propagation(found, ids, _PROPAGATION_S)
            outdated = [
                node for node in keys_of(connection) if node.ids != ids and node.pnn != connection.pnn
            ]
    except NoDaemon:
        outdated = _configured_peers()
    if outdated:
        session.confirm(f"'{path}' is copied to node {_format_pnns(outdated)}")
        if _require_keys(path) != keys:
            raise ClientError("the cluster keys have changed meanwhile; run this command again")
    failures = [failure for node in outdated if (failure := _copy_to_node(node, path, keys, via))]
    reached = sorted(set(_pnns(outdated)) - {pnn for pnn, _why in failures})
    answer: Answer = {"key": keys[0].id, "copied": reached, "failed": [why for _pnn, why in failures]}
    session.show(answer, lambda shown: f"{_format_push(shown)}\n")
    for _pnn, why in failures:
        click.echo(f"ctdbctl: {session.add_node_names(why)}", err=True)
    return int(bool(failures))


@key.command("status")
@watch_option
@click.pass_obj
def status(session: Session) -> None:
    """Show which keys each node has, and whether its links and heartbeats are protected."""
    with session.connect() as connection:
        nodes = keys_of(connection)
        unsigned = unsigned_at(connection, [node.pnn for node in nodes if node.is_connected])
    answer: Answer = {
        "nodes": [
            {
                "pnn": node.pnn,
                "uses": node.ids[0] if node.ids else None,
                "accepts": list(node.ids[1:]),
                "links": _link_state(node),
                "heartbeats": _heartbeat_state(node, unsigned.get(node.pnn)),
            }
            for node in nodes
        ],
        "rotation": _rotation_state(nodes),
    }
    session.show(answer, _format_status)


@key.command("rotate")
@click.option(
    "--now",
    is_flag=True,
    help="For a compromised key: do not wait for missing nodes, and reconnect all links, one at a time.",
)
@_via_option
@yes_option
@click.pass_obj
def rotate(session: Session, now: bool, via: str | None) -> int:
    """Replace the key on all nodes. Nothing restarts, and clients notice nothing.

    All nodes first get the new key beside the old one, then use it, then drop the old one. If a node is
    missing, the others wait with the old key. The missing node gets the new key when it returns, and the
    rotation continues automatically.
    """
    path = _path()
    with session.cluster() as found:
        keys = _require_keys(path)
        nodes = keys_of(found.connection)
        if newer := newer_than(_ids(keys), nodes):
            raise ClientError(
                f"cannot replace the key: node {newer.pnn} has a newer one; run this command there"
            )
        session.confirm(f"all nodes replace key {keys[0].id}")
        # Another rotation may have begun or ended before the confirmation.
        keys = _require_keys(path)
        if len(keys) == 1:
            keys = (*keys, _generate_key(keys))
            _write(path, keys)
        key_id, missing = _rotate(found, path, max(_ids(keys)), via, now=now)
        if now:
            _renew_links(found)
    if missing and now:
        session.done(
            f"key {key_id} is in use, but {_describe_missing(missing)}; before it starts again, copy the key there: "
            "'ctdbctl cluster key push'",
            key=key_id,
            missing=_pnns(missing),
        )
    elif missing and _require_keys(path)[0].id == key_id:
        session.done(
            f"key {key_id} is in use, but {_describe_missing(missing)}. The old key is accepted until it is back, or "
            "until this command runs with --now",
            key=key_id,
            missing=_pnns(missing),
        )
        return 1
    elif missing:
        session.done(
            f"{_describe_missing(missing)}, so key {key_id} is not in use yet. The other nodes have it. They use it as "
            "soon as all nodes have it, or with --now",
            key=key_id,
            missing=_pnns(missing),
        )
        return 1
    else:
        session.done(f"all nodes use key {key_id}, and the old one is gone", key=key_id, missing=[])
    return 0


def _rotate(
    found: Cluster, path: Path, key_id: str, via: str | None, *, now: bool
) -> tuple[str, list[NodeKeys]]:
    """Wait until all nodes use the new key alone; if some are missing, until the others have it.

    The leader advances the rotation. If it does not, as with `--now`, this function does. Returns the new
    key's id, and the missing nodes. The key is newer than `key_id` if another node has begun a rotation at
    the same time.

    Raises ClientError.
    """
    stuck_since_s = time.monotonic()
    seen: object = None

    def poll() -> tuple[str, list[NodeKeys]] | None:
        nonlocal stuck_since_s, seen
        # A node may be lost at any step. If the others dropped the old key then, it could not return.
        all_nodes = keys_of(found.connection)
        nodes = [node for node in all_nodes if node.knows_keys]
        missing = [node for node in all_nodes if not node.knows_keys]
        keys = read_keys(path)
        ids = _ids(keys)
        state = (ids, [node.ids for node in nodes])
        if state != seen:
            stuck_since_s, seen = time.monotonic(), state
        outdated = [node for node in nodes if node.ids != ids]
        if not outdated:
            if len(ids) == 1 and ids[0] >= key_id:
                return ids[0], missing if now else []
            if missing and not now:
                return max(ids), missing
            following = next_ids(ids)
            if time.monotonic() - stuck_since_s > _PROPAGATION_S / 2:
                _write(path, tuple(each for name in following for each in keys if each.id == name))
        elif time.monotonic() - stuck_since_s > _PROPAGATION_S:
            stuck_since_s = time.monotonic()
            for node in _without_secure_link(outdated, found.connection.pnn):
                if failure := _copy_to_node(node, path, keys, via):
                    raise ClientError(
                        f"the new key is not in use yet, because {failure[1]}; repair that, "
                        "and run this command again"
                    )
        return None

    return found.until(f"all nodes have key {key_id}", poll)


def _without_secure_link(nodes: Collection[NodeKeys], own: int) -> list[NodeKeys]:
    """Nodes that do not get newer keys from the daemon of node `own`: the link between them is not secure."""
    return [
        node for node in nodes if node.pnn != own and (node.links is None or own not in node.links.secure)
    ]


def _renew_links(found: Cluster) -> None:
    """Replace all connections between nodes, one at a time. No session key then derives from the old key."""
    connected = [node.pnn for node in keys_of(found.connection) if node.is_connected]
    for pnn in connected:
        for other in connected:
            if other != pnn:
                found.progress(f"node {pnn} has a new connection to node {other}")
                found.connection.ask(Control.RENEW_LINK, other, destnode=pnn)


# -- the file -----------------------------------------------------------------------------------------


def _path() -> Path:
    return Paths.from_environment(os.environ).cluster_key


def _require_keys(path: Path) -> tuple[ClusterKey, ...]:
    keys = read_keys(path)
    if not keys:
        raise ClientError(
            f"this node has no '{path}'; 'ctdbctl cluster key make' makes the first key of a cluster"
        )
    return keys


def _generate_key(known: Collection[ClusterKey]) -> ClusterKey:
    return new_key(known, time.time(), secrets.token_bytes(SECRET_BYTES))


def _write(path: Path, keys: tuple[ClusterKey, ...]) -> None:
    try:
        path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        replace_file(Path(os.path.realpath(path)), keys_text(keys).encode(), MODE)
    except OSError as error:
        raise ClientError(f"cannot write '{path}': {error.strerror}") from error


def _copy_to_node(
    node: NodeKeys, path: Path, keys: tuple[ClusterKey, ...], via: str | None
) -> tuple[int, str] | None:
    """Write the file atomically on another host. On failure, returns the pnn and the error."""
    draft, name, directory = (
        shlex.quote(str(each)) for each in (f"{path}.{os.getpid()}.part", path, path.parent)
    )
    # The secret goes through standard input: `ps` shows the command to all users of both hosts.
    script = (
        f"umask 077 && mkdir -p -m 755 {directory} && cat >{draft} && chmod 0400 {draft} && sync {draft}"
        f" && mv -f {draft} {name} && sync {directory}"
    )
    what = f"'{path}' cannot be copied to node {node.pnn} at {node.address}"
    try:
        carrier = (
            shlex.split(via.format(address=node.address, name=node.pnn))
            if via
            else [*ssh_argv(), node.address]
        )
        done = subprocess.run(
            [*carrier, script],
            input=keys_text(keys).encode(),
            capture_output=True,
            timeout=_COPY_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired, ValueError, KeyError, IndexError) as wrong:
        return node.pnn, f"{what}: {wrong}"
    if done.returncode == 0:
        return None
    said = done.stderr.decode(errors="replace").strip() or f"status {done.returncode}"
    return node.pnn, f"{what}: '{carrier[0]}' says: {said}"


def _wait_for_propagation(found: Cluster, ids: tuple[str, ...], limit_s: float) -> None:
    """Give nodes with secure links time to fetch the keys."""
    end_s = time.monotonic() + limit_s

    def poll() -> bool | None:
        return all(node.ids == ids for node in keys_of(found.connection)) or time.monotonic() > end_s or None

    found.until("the other nodes have taken the key", poll)


def _configured_peers() -> list[NodeKeys]:
    """The other nodes, from this host's configuration. Used when no local daemon runs."""
    nodes = load(Paths.from_environment(os.environ)).nodes
    return [
        NodeKeys(node.pnn, node.address, False, False)
        for node in nodes
        if not node.deleted and not is_local_address(node.address)
    ]


# -- texts --------------------------------------------------------------------------------------------


def _ids(keys: Iterable[ClusterKey]) -> tuple[str, ...]:
    return tuple(each.id for each in keys)


def _pnns(nodes: Iterable[NodeKeys]) -> list[int]:
    return sorted(node.pnn for node in nodes)


def _format_pnns(nodes: Iterable[NodeKeys]) -> str:
    return ", ".join(map(str, _pnns(nodes)))


def _format_status(answer: Answer) -> str:
    rows = [
        {"node": row["pnn"], **{name: row[name] for name in row if name != "pnn"}} for row in answer["nodes"]
    ]
    rotation = f"\nrotation: {answer['rotation']}\n" if answer["rotation"] else ""
    return f"{tables.format_table(rows, terminal_width())}{rotation}"


def _format_push(answer: Answer) -> str:
    if answer["copied"]:
        return f"key {answer['key']} was copied to node {', '.join(map(str, answer['copied']))}"
    return "no node got the key" if answer["failed"] else f"all nodes have key {answer['key']}"


def _link_state(node: NodeKeys) -> str | None:
    if not node.is_connected:
        return None
    if node.links is None or not (node.links.secure or node.links.plain):
        return "plain"
    plain = ", ".join(map(str, sorted(node.links.plain)))
    return f"plain with node {plain}" if plain else "secure"


def _heartbeat_state(node: NodeKeys, unsigned: tuple[int, ...] | None) -> str | None:
    if not node.is_connected:
        return None
    if unsigned is None or not node.ids:
        return "not signed"
    return f"not signed by node {', '.join(map(str, unsigned))}" if unsigned else "signed"


def _describe_missing(missing: Collection[NodeKeys]) -> str:
    """Why nodes do not take part in a rotation."""
    old = [node for node in missing if node.is_connected]
    if old:
        return f"node {_format_pnns(old)} runs a release without cluster keys"
    return f"node {_format_pnns(missing)} is missing"


def _rotation_state(nodes: Collection[NodeKeys]) -> str | None:
    """What a rotation waits for, None if there is none."""
    ids = {each for node in nodes for each in node.ids}
    if len(ids) < 2:
        return None
    missing = [node for node in nodes if not node.knows_keys]
    return f"key {max(ids)} is distributed{f', but {_describe_missing(missing)}' if missing else ''}"
