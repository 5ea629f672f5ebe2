# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps the document in a persistent database. All functions raise CtdbpyError.

Each active node has a complete copy, so reading needs no other node. Commands and the nodes' reports all
write through `transaction`, which orders them, and adds each change to the audit trail.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.transactions import ClusterMutex, Transaction
from ctdbpy.errors import CheckError
from ctdbpy.nas import compat, history
from ctdbpy.nas.audit import trail
from ctdbpy.nas.audit.model import RESTORED, Change
from ctdbpy.nas.core.ports import Applied
from ctdbpy.nas.core.state import Entry
from ctdbpy.nas.document import SALVAGE, Document
from ctdbpy.nas.entries import Export
from ctdbpy.nas.subject import WAKE_RECONCILER
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.node_actions import start_on_nodes
from ctdbpy.runtime.state import Lifetime, StateFile
from ctdbpy.servers.nfs import export_table
from ctdbpy.servers.storage import share_database

#: What this node has applied, by key.
APPLIED: Final = StateFile("nas.json", dict[str, Applied], Lifetime.LASTING)
_KEY: Final = b"nas"
_TIMEOUT_S: Final = 20.0
#: Another node may be storing thousands of shares.
_LOCK_TIMEOUT_S: Final = 600.0


def connect(node: Node) -> Connection:
    """A connection to this node's daemon."""
    return node.connect(timeout_s=_TIMEOUT_S)


def read(node: Node) -> Document:
    """This node's copy of the document. A commit changes the copies of all active nodes at once."""
    records = share_database.fetch(node, _KEY, *compat.KEYS)
    return decode(records.__getitem__)


def last_applied(node: Node) -> Document:
    """The entries that this node has applied, from its own disk."""
    document = Document()
    for key, applied in (APPLIED.read(node) or {}).items():
        if not applied.get("is_pending"):
            document.entries[key] = Entry(applied["revision"], applied["wanted"])
            document.revision = max(document.revision, applied["revision"])
    for export in document.values(Export):
        document.next_export_id = max(document.next_export_id, export.id + 1)
    return document


def is_readable(node: Node) -> bool:
    """Whether this node's copy of the document is sound."""
    with suppress(CheckError):
        read(node)
        return True
    return False


def salvage(node: Node) -> None:
    """If the document cannot be read, put it aside, and store `last_applied` in its place."""
    with connect(node) as connection, share_database.transaction(connection) as started:
        with suppress(CheckError):
            decode(started.fetch)
            return
        try:
            document = Document.from_data(json.loads(started.fetch(_KEY)))  # Another record is unreadable.
        except (CheckError, ValueError):
            document = last_applied(node)
        if not document.entries:
            raise CheckError(
                "cannot replace the desired state: this node has applied nothing; use another one"
            )
        with suppress(CheckError, KeyError):  # The id of a removed export must not be used again.
            table = export_table.decode(started.fetch(export_table.KEY))
            document.next_export_id = max(document.next_export_id, table["next_id"])
        started.store(_KEY + b" unreadable", started.fetch(_KEY))
        for key, value in encode(document).items():
            started.store(key, value)
        change = Change(f"database/{share_database.DATABASE}", RESTORED, reason="it was unreadable")
        records = trail.append(started, [change], connection.pnn, node.author)
    trail.log_records(records)


def is_current(node: Node) -> bool:
    """Whether this node is active, so that its copy has all commits."""
    with connect(node) as connection:
        return connection.pnn in active(Cluster(connection).nodes())


@contextmanager
def transaction(
    node: Node, extend: Callable[[Transaction], list[Change]] = lambda _started: []
) -> Iterator[Document]:
    """Commit the block's changes of the document. If that asks for something new, tell the nodes.

    extend: runs after the block. It may store further records, and returns what the audit trail says of them.
    """
    with connect(node) as connection:
        with share_database.transaction(connection) as started:
            document = decode(started.fetch)
            before = document.revision
            earlier = history.snapshot(document)
            yield document
            changes = history.changes_between(earlier, document) + extend(started)
            records = trail.append(started, changes, connection.pnn, node.author)
            document.settle(active(Cluster(connection).nodes()))
            for key, value in encode(document).items():
                started.store(key, value)
        trail.log_records(records)
        if document.revision != before:
            notify(connection, document.nodes_with_work(active(Cluster(connection).nodes())))


@contextmanager
def locked(node: Node) -> Iterator[None]:
    """Exclude the other nodes from Samba's configuration: they share the registry, and perhaps smb.conf."""
    with connect(node) as connection, ClusterMutex(connection, "ctdbpy_samba", limit_s=_LOCK_TIMEOUT_S):
        yield


def notify(connection: Connection, nodes: list[int]) -> None:
    """Have these nodes reconcile themselves now. One that misses this does so at its next health check."""
    start_on_nodes(connection, nodes, WAKE_RECONCILER.name)


def encode(document: Document) -> dict[bytes, bytes]:
    """The records of the database."""
    text = json.dumps(document.to_data(), separators=(",", ":"))
    return {_KEY: text.encode(), **compat.older_records(document)}


def decode(fetch: Callable[[bytes], bytes]) -> Document:
    """The document in these records."""
    try:
        document = Document.from_data(json.loads(fetch(_KEY))) if fetch(_KEY) else Document()
    except ValueError as error:
        raise CheckError(f"cannot read the cluster's desired state: {error}; {SALVAGE}") from None
    compat.take_over_records(document, fetch)
    return document
