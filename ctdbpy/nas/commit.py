# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions with which a command reads the document, commits a change, and waits for the nodes.

A command holds no lock while it plans. It names the revisions of the entries that it has read, and the commit
fails if one has changed since. The command then begins again. After the commit, the command only watches.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, TypedDict

from ctdbpy.client.connection import TimeUp
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import CtdbpyError
from ctdbpy.nas import store
from ctdbpy.nas.audit.model import CHANGED, Change, Difference
from ctdbpy.nas.core.refusal import Refusal, to_refusal
from ctdbpy.nas.core.steps import Step
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Fields, Share, Value, decode_changes
from ctdbpy.nas.grants import walk_queue
from ctdbpy.nas.grants.messages import Grant, Walk
from ctdbpy.nas.grants.walks import start_due
from ctdbpy.runtime import typed_json
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage import share_database, shared_directory
from ctdbpy.servers.storage.acls import Access
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

#: After this time `wait` returns, and the command calls it again.
_WAIT_S: Final = 10.0
#: No message announces a commit, and the administrator waits.
_POLL_S: Final = 0.03


class Committed(TypedDict):
    """The result of `commit`.

    revision: None if nothing was committed. Without a refusal, another change was in the way.
    """

    revision: int | None
    refusal: Refusal | None


class Convergence(TypedDict):
    """The result of `wait`.

    waits_for: the nodes that have not applied a change yet. failures: key, node and error of each.
    """

    waits_for: list[int]
    failures: list[tuple[str, int, str]]


def read(node: Node) -> dict[str, Any]:
    """The document."""
    return store.read(node).to_data()


def commit(
    node: Node,
    *,
    changes: dict[str, Fields | None],
    expected: dict[str, int | None],
    used_ids: list[int],
    steps: dict[str, list[Step]] | None = None,
    walks: Any = None,
) -> Committed:
    """Commit a change, if these entries still have the expected revisions. After an error, it may be in.

    walks: each `Walk` to store with it.
    """
    revision: int | None = None

    def store_walks(started: Transaction) -> list[Change]:
        if not walks or revision is None:
            return []
        stored = [replace(each, revision=revision) for each in typed_json.decoder(list[Walk])(walks)]
        walk_queue.append(started, stored)
        return [_describe_grant(each.grant) for each in stored]

    try:
        values = decode_changes(changes)
        _check_paths(values, store.read(node))
        if walks:
            walk_queue.require_room(node)
        with store.transaction(node, store_walks) as document:
            if document.has_revisions(expected):
                revision = document.propose(values, used_ids, steps) if values else document.revision
    except CtdbpyError as error:
        if revision is not None:
            raise
        return Committed(revision=None, refusal=to_refusal(error))
    if walks:
        with suppress(CtdbpyError):  # Otherwise the next health check of any node starts it.
            start_due(node, walk_queue.read(node))
    return Committed(revision=revision, refusal=None)


def wait(node: Node, *, revision: int) -> Convergence:
    """Wait some seconds for a change to settle, and for the nodes to return from what has failed of it."""
    with store.connect(node) as connection:
        cluster, seen = Cluster(connection, limit_s=_WAIT_S), None
        document = store.read(node)

        def is_settled() -> bool | None:
            nonlocal document, seen
            number = connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(share_database.DATABASE))
            if number != seen:
                document, seen = store.read(node), number
            return not document.waits_for(revision, active(cluster.nodes())) or None

        with suppress(TimeUp):
            cluster.until("it has settled", is_settled, _POLL_S)
        waits_for = document.waits_for(revision, active(cluster.nodes()))
        store.notify(connection, waits_for)
        if not waits_for and document.unsettled(revision):
            # The node that it was waiting for has left.
            with store.transaction(node) as document:
                pass
            waits_for = document.waits_for(revision, active(cluster.nodes()))
    failures = [(key, each.node, each.error) for each in document.failures_of(revision) for key in each.keys]
    return Convergence(waits_for=waits_for, failures=failures)


def _describe_grant(grant: Grant) -> Change:
    """For the audit trail. The share's lists do not tell all: they may even stay the same."""
    level = Access(grant.access).name.lower() if grant.access else "none"
    return Change(
        Share.key_for(grant.share), CHANGED, (Difference(f"permissions.{grant.name}", None, level),)
    )


def _check_paths(values: dict[str, Value | None], document: Document) -> None:
    """Refuse the node's own files. The API has no privileges, and must not get them by sharing those."""
    for value in filter(None, values.values()):
        old = document.find(value)
        for path in value.paths:
            if old is None or path not in old.paths:
                shared_directory.require_servable(path)
