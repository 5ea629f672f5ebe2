# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster key`: make, distribute, show and replace the key that all nodes share."""

from __future__ import annotations

from collections.abc import Collection, Iterable

import click

from ctdbpy.admin.configuration import cluster_keys
from ctdbpy.cli.ctdbctl.cluster.group import cluster
from ctdbpy.cli.ctdbctl.framework import tables
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group, watch_option, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note, terminal_width
from ctdbpy.client.cluster_keys import NodeKeys, keys_of, unsigned_at
from ctdbpy.client.connection import NoDaemon
from ctdbpy.errors import ClientError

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
    path = cluster_keys.key_path()
    made = cluster_keys.make_first_key(session.connect, path)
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
    path = cluster_keys.key_path()
    keys = cluster_keys.require_keys(path)
    try:
        with session.cluster() as running:
            outdated = cluster_keys.outdated_nodes(running, path, keys)
    except NoDaemon:
        outdated = cluster_keys.configured_peers()
    if outdated:
        session.confirm(f"'{path}' is copied to node {_format_pnns(outdated)}")
        if cluster_keys.require_keys(path) != keys:
            raise ClientError("the cluster keys have changed meanwhile; run this command again")
    errors = {node.pnn: cluster_keys.copy_to_node(node, path, keys, via) for node in outdated}
    copied = sorted(pnn for pnn, error in errors.items() if not error)
    failed = list(filter(None, errors.values()))
    session.show(
        {"key": keys[0].id, "copied": copied, "failed": failed}, lambda shown: f"{_format_push(shown)}\n"
    )
    for error in failed:
        print_note(f"ctdbctl: {session.format_message(error)}")
    return int(bool(failed))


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
    path = cluster_keys.key_path()
    with session.cluster() as running:
        key_id, missing = cluster_keys.rotate(running, path, session.confirm, via, now=now)
    reason = _describe_missing(missing)
    if not missing:
        text = f"all nodes use key {key_id}, and the old one is gone"
    elif now:
        text = (
            f"key {key_id} is in use, but {reason}; before it starts again, copy the key there: "
            "'ctdbctl cluster key push'"
        )
    elif cluster_keys.require_keys(path)[0].id == key_id:
        text = (
            f"key {key_id} is in use, but {reason}. The old key is accepted until it is back, or "
            "until this command runs with --now"
        )
    else:
        text = (
            f"{reason}, so key {key_id} is not in use yet. The other nodes have it. They use it as "
            "soon as all nodes have it, or with --now"
        )
    session.done(text, key=key_id, missing=_pnns(missing))
    return int(bool(missing) and not now)


# -- texts --------------------------------------------------------------------------------------------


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
