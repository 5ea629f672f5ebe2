# SPDX-License-Identifier: GPL-3.0-or-later
"""When a node runs the stored walks, what the status says about them, and how a command follows one."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from ctdbpy.client.connection import TimeUp
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import ClientError, NotFound
from ctdbpy.nas import store
from ctdbpy.nas.entries import Share
from ctdbpy.nas.grants import walk_queue
from ctdbpy.nas.grants.messages import Stage, Walk, WalkState
from ctdbpy.nas.subject import SUPERVISE_WALKS, WALK
from ctdbpy.runtime import checks, jobs, typed_json
from ctdbpy.runtime.agent_files import AgentFiles
from ctdbpy.runtime.declarations import Outcome
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage import share_database
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

#: `follow` returns after this time, and the command calls it again.
_FOLLOW_S: Final = 2.0
#: No message announces a commit, and the administrator waits.
_POLL_S: Final = 0.05
_REPORTED_MAX: Final = 5


def seqnum(node: Node) -> object:
    with store.connect(node) as connection:
        return connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(share_database.DATABASE))


def supervise(node: Node) -> Outcome:
    """Start the walks that are due here, and report. While any is left, each health check repeats this."""
    try:
        walks = walk_queue.read(node)
        if not walks:
            return Outcome()
        pnn = start_due(node, walks)
        directories = {each.directory for each in store.read(node).values(Share)}
    except ClientError:
        return Outcome(None, needs_retry=True)
    conditions = list(_describe([each for each in walks if each.directory in directories], pnn))
    return Outcome(conditions[:_REPORTED_MAX], needs_retry=bool(walk_queue.firsts(walks)))


def start_due(node: Node, walks: list[Walk]) -> int:
    """Start a job for each walk that this node may claim. Returns this node's number. Raises CtdbpyError."""
    with store.connect(node) as connection:
        pnn, nodes = connection.pnn, active(Cluster(connection).nodes())
    for queue, walk in walk_queue.firsts(walks).items():
        is_running = checks.is_locked(AgentFiles.of(node).lock(f"{WALK.name} {queue}"))
        if pnn in nodes and walk_queue.may_claim(walk, pnn, nodes) and not is_running:
            jobs.trigger(node, WALK, queue)
    return pnn


def wake(node: Node) -> None:
    """Take over a walk that another node has given up."""
    jobs.trigger(node, SUPERVISE_WALKS)


def follow(node: Node, *, walk_id: str) -> Any:
    """Wait a moment for a walk to end, and return its `WalkState`."""
    deadline_s = time.monotonic() + _FOLLOW_S
    walks = walk_queue.read(node)
    start_due(node, walks)
    seen = None

    def has_ended() -> bool | None:
        nonlocal walks, seen
        number = connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(share_database.DATABASE))
        if number != seen:
            walks, seen = walk_queue.read(node), number
        return _find(walks, walk_id).stage is Stage.ENDED or None

    with store.connect(node) as connection, suppress(TimeUp):
        Cluster(connection, limit_s=deadline_s - time.monotonic()).until("it has ended", has_ended, _POLL_S)
    walk = _find(walks, walk_id)
    return typed_json.encode(WalkState(walk, walk_queue.firsts(walks).get(walk_queue.queue_of(walk), walk)))


def list_unfinished(node: Node, *, share: str) -> list[str]:
    """The names whose grant or revoke has not reached all files of a share yet."""
    key = Share.key_for(share)
    walks = [each for each in walk_queue.read(node) if Share.key_for(each.grant.share) == key]
    return [each.grant.name for each in walks if each.stage is not Stage.ENDED]


def _find(walks: list[Walk], walk_id: str) -> Walk:
    for each in walks:
        if each.id == walk_id:
            return each
    raise NotFound("its result is no longer stored")


def _describe(walks: list[Walk], pnn: int) -> Iterator[Condition]:
    """Problems come first. Only the node that runs a walk reports its progress."""
    firsts = walk_queue.firsts(walks).values()
    for walk in walks:
        share, name = walk.grant.share, walk.grant.name
        if walk.has_failed:
            yield codes.GRANT_FAILED(share=share, name=name, error=walk.error)
        elif walk in firsts and (walk.error or walk_queue.is_silent(walk)):
            error = walk.error or "no node makes progress with it; its file system may hang"
            yield codes.GRANT_WAITS(share=share, name=name, error=error)
    for walk in firsts:
        if walk.node == pnn and not walk_queue.is_silent(walk):
            yield codes.GRANT_RUNNING(share=walk.grant.share, name=walk.grant.name, progress=walk.progress)
