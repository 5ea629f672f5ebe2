# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl db accept-stale`, `kept` and `dismiss`. A kept copy is a replaced database, saved as a file."""

from __future__ import annotations

from typing import Final

import click

from ctdbpy.cli.ctdbctl.db.group import db
from ctdbpy.cli.ctdbctl.framework.commands import Answer, NodeType, prints_result, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.targets import resolve_node
from ctdbpy.errors import ClientError
from ctdbpy.store.kept_copies import database_of
from ctdbpy.wire.controls import Control, decode_reply

#: How long to wait for an election that is in progress.
_LEADER_WAIT_S: Final = 5.0


@db.command("accept-stale")
@yes_option
@click.pass_obj
def accept_stale(session: Session) -> None:
    """Let the cluster serve although an absent node may have newer persistent databases.

    If that node returns and its databases have diverged from the cluster's, its copies are kept as files.
    This also lets nodes with empty disks begin a new cluster, and a main site start without its remote sites.
    Make sure first that no site was promoted.
    """
    session.confirm(
        "users, passwords and shares that were changed last may be missing; "
        "if another site was promoted, both sites will serve and can damage files"
    )
    with session.cluster() as cluster:
        if not _end_waits(cluster):
            # An election may be in progress, whose winner has yet to find out that it must wait.
            cluster.leader(_LEADER_WAIT_S)
            if not _end_waits(cluster):
                raise ClientError("no node waits for newer databases; 'ctdbctl status' shows the state")
    session.done("the cluster goes on with the databases that it has, unless the status names another wait")


@db.command("kept")
@prints_result
def kept(session: Session) -> Answer:
    """Show the files in which the connected nodes keep copies that were replaced or damaged.

    `db show-backup` shows the records of such a file, and `db restore` brings them back, on its node.
    """
    with session.cluster() as cluster:
        copies = _list_kept_copies(cluster)
    return {"kept": [{"node": pnn, "database": database_of(path), "file": path} for pnn, path in copies]}


@db.command("dismiss")
@click.argument("name", required=False, default="", metavar="[DB]")
@click.option("--node", type=NodeType(), help="Only on this node.")
@click.pass_obj
def dismiss(session: Session, name: str, node: int | None) -> None:
    """Stop reporting the kept copies of DB, or of all databases, on the connected nodes.

    The files stay, and their names get the suffix `.dismissed`. Delete them when you no longer need them.
    """
    with session.cluster() as cluster:
        only = None if node is None else resolve_node(cluster.connection, node)
        copies = [
            pnn
            for pnn, path in _list_kept_copies(cluster)
            if only in (None, pnn) and name in ("", database_of(path))
        ]
        for pnn in sorted(set(copies)):
            cluster.connection.ask(Control.DISMISS_KEPT_COPIES, name, destnode=pnn)
    text = "1 kept copy is" if len(copies) == 1 else f"{len(copies)} kept copies are"
    session.done(f"{text} dismissed", dismissed=len(copies))


def _end_waits(cluster: Cluster) -> bool:
    """Tell all connected nodes, since one that waits need not lead. Returns True if any has waited."""
    replies = cluster.connection.controls(Control.ACCEPT_STALE, nodes=connected(cluster.nodes()))
    return any(reply.status == 0 for reply in replies.values())


def _list_kept_copies(cluster: Cluster) -> list[tuple[int, str]]:
    """Node and path of each kept copy. ctdbd and earlier releases reject the control, and keep none."""
    replies = cluster.connection.controls(Control.GET_KEPT_COPIES, nodes=connected(cluster.nodes()))
    return [
        (pnn, path)
        for pnn, reply in sorted(replies.items())
        if reply.status == 0
        for path in decode_reply(Control.GET_KEPT_COPIES, reply.data).splitlines()
    ]
