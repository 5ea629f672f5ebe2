# SPDX-License-Identifier: GPL-3.0-or-later
"""The job that carries out the stored walks of one directory. It may die at any point."""

from __future__ import annotations

import logging
import secrets
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import Final

from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import ClientError, CtdbpyError
from ctdbpy.nas import store
from ctdbpy.nas.access import tree_passes
from ctdbpy.nas.access.model.effects import Miss, Paths
from ctdbpy.nas.access.model.sessions import format_path
from ctdbpy.nas.access.tree_permissions import NO_ROOM, Visit
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import SAMBA, Share
from ctdbpy.nas.grants import grants, walk_queue
from ctdbpy.nas.grants.grants import PreparedGrant
from ctdbpy.nas.grants.messages import PreviewBatch, Proposal, Stage, Walk
from ctdbpy.nas.grants.snapshot import Snapshot
from ctdbpy.nas.grants.tree_review import Tree, TreeReview
from ctdbpy.nas.subject import DISCONNECT_USERS, SUPERVISE_WALKS, WAKE_WALKS
from ctdbpy.runtime import jobs, typed_json
from ctdbpy.runtime.log import NOTICE
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.node_actions import run_on_nodes, start_on_nodes
from ctdbpy.runtime.options import script_options
from ctdbpy.servers.storage.shared_directory import OpenDirectory
from ctdbpy.waiting import attempts

log = logging.getLogger(__name__)

#: A confirmation is a commit on all nodes. So it gets rarer as a walk gets longer.
_CONFIRM_MIN_S, _CONFIRM_MAX_S = 2.0, 10.0
#: For a recovery to end, and for the nodes to accept the share's new lists.
_PATIENCE_S, _POLL_S = 60.0, 0.1
#: What takes a right does not wait longer for the lists. Its warnings may then be about the old ones.
_URGENT_PATIENCE_S: Final = 5.0
#: The stored result has so many findings of a kind.
_FINDINGS_MAX: Final = 30


class _ClaimLost(Exception):
    """Another node has taken the walk over."""


def run(node: Node, queue: str) -> None:
    """Carry out the walks of one queue, for as long as this node can."""
    with script_options(node, SAMBA) as samba_node:
        while walk := walk_queue.firsts(walk_queue.read(node)).get(queue):
            if not _Walker(samba_node, walk, node).run():
                break
    jobs.trigger(node, SUPERVISE_WALKS)


class _Walker:
    """One attempt at one walk. own_event: that of the job, with which it requests other jobs."""

    def __init__(self, node: Node, walk: Walk, own_node: Node) -> None:
        self._node, self._own_event = node, own_node
        self._walk = walk
        self._claim = secrets.token_hex(8)
        self._began_s = self._confirmed_s = time.monotonic()
        with store.connect(node) as connection:
            self._pnn = connection.pnn

    def run(self) -> bool:
        """Returns whether the walk has ended."""
        try:
            return self._attempt()
        except _ClaimLost:
            return False
        except (CtdbpyError, OSError) as error:
            self._give_up(str(error))
            return False
        except Exception as error:
            self._give_up(repr(error))
            raise

    def _attempt(self) -> bool:
        document = self._wait_for_lists()
        if document is None:
            return False
        grant = self._walk.grant
        share = document.get(Share, grant.share)
        is_gone = share is None or share.directory != self._walk.directory
        if is_gone or (grant.gives and document.has_failed(Share.key_for(grant.share), self._walk.revision)):
            self._take_claim()
            self._walk.is_superseded = True
            self._end("the share is removed, has another directory, or has not got the new lists")
            return True

        snapshot = Snapshot.read(self._node)
        with ExitStack() as stack:
            # This may hang or fail on this node alone, so it comes before the claim.
            top = stack.enter_context(snapshot.opened(grant.share))
            prepared = grants.prepare(self._node, snapshot, grant)
            self._take_claim()
            is_resumed = self._walk.stage is Stage.CHANGING
            if not is_resumed:
                self._check(snapshot, prepared, top)
            error = self._change(prepared, top, is_resumed=is_resumed)
        self._disconnect_losers()
        self._end(error)
        return True

    def _wait_for_lists(self) -> Document | None:
        """The document, once the nodes have applied or refused the lists. None if that takes too long."""
        gives = self._walk.grant.gives
        for _ in attempts(_POLL_S, _PATIENCE_S if gives else _URGENT_PATIENCE_S):
            document = store.read(self._node)
            entry = document.entries.get(Share.key_for(self._walk.grant.share))
            if entry is None or not entry.is_proposed or entry.revision != self._walk.revision:
                return document
        return None if gives else document

    # -- the stages ------------------------------------------------------------------------------

    def _check(self, snapshot: Snapshot, prepared: PreparedGrant, top: OpenDirectory) -> None:
        walk, share = self._walk, prepared.share
        found = PreviewBatch()
        proposal = Proposal({}, {}, prepared.grant, walk.goals)
        review = TreeReview(snapshot, snapshot, Tree(share.name, share.top), proposal, prepared.twins)
        parents = snapshot.read_parents(share.name)

        def on_visit(visit: Visit) -> None:
            review.add(visit, parents)
            if visit.is_readable and prepared.borders.reason_for(visit.place, visit.inode):
                review.add_border(visit, parents)
            self._count()

        walk.visited = 0
        walk.census = tree_passes.check(top, prepared.change, prepared.borders, on_visit)
        top.names()  # If the file system has failed meanwhile, the walk is retried.
        review.collect(found)
        walk.side_effects = [(e, _first_of(paths)) for e, paths in found.effects if e.is_side_effect]
        walk.misses = _some_of_each_protocol(found)
        walk.losers = list({*walk.losers, *found.losers})
        del walk.side_effects[_FINDINGS_MAX:]
        walk.stage, walk.visited = Stage.CHANGING, 0
        self._confirm()

    def _change(self, prepared: PreparedGrant, top: OpenDirectory, *, is_resumed: bool) -> str:
        """Returns why some files are not changed, or ""."""
        walk, path = self._walk, format_path(prepared.share.top)
        if walk.census.too_large is not None:
            return f"no file was changed, because for {'/'.join((path, *walk.census.too_large))!r} {NO_ROOM}"
        spares_links = bool(walk.census.outside_links) and prepared.has_neighbour_with_grant()
        walk.visited = 0
        walk.tally = tally = tree_passes.change_files(
            top,
            prepared.change,
            prepared.borders,
            walk.census,
            lambda _visit: self._count(),
            is_resumed=is_resumed,
            spares_outside_links=spares_links,
            prefix=path,
        )
        top.names()  # If the file system has failed meanwhile, the walk is retried.
        for reason, paths in tally.failed.items():
            count = sum(each.count for each in tally.failed.values())
            return f"{count:,} failed, first {paths.first[0]!r}: {reason}"
        return "" if tally.is_complete else "files kept being moved, so some may have been missed"

    def _disconnect_losers(self) -> None:
        """An open file keeps its rights."""
        if not self._walk.losers:
            return
        with store.connect(self._node) as connection:
            nodes = active(Cluster(connection).nodes())
            losers = typed_json.encode(self._walk.losers)
            _, errors = run_on_nodes(connection, nodes, DISCONNECT_USERS, losers=losers)
        for pnn, error in errors.items():
            self._walk.warnings.append(
                f"clients of node {pnn} may keep the files that they have open: {error}"
            )

    def _end(self, error: str) -> None:
        walk = self._walk
        walk.stage, walk.error, walk.node, walk.losers = Stage.ENDED, error, None, []
        walk.census.outside_links = []
        self._confirm()
        result = error or f"changed {walk.tally.changed:,} of {walk.tally.files:,} files"
        level = logging.WARNING if error else NOTICE
        log.log(level, "permissions of %r in the share %r: %s", walk.grant.name, walk.grant.share, result)

    # -- the claim -------------------------------------------------------------------------------

    def _take_claim(self) -> None:
        with store.connect(self._node) as connection:
            nodes = active(Cluster(connection).nodes())

        def claim(stored: Walk) -> Walk:
            self._require_claimable(stored, nodes)
            is_takeover = stored.node != self._pnn and stored.node in nodes
            takeovers = stored.takeovers + is_takeover
            return replace(stored, node=self._pnn, claim=self._claim, error="", takeovers=takeovers)

        self._store(claim)

    def _count(self) -> None:
        self._walk.visited += 1
        now_s = time.monotonic()
        interval_s = min(max(_CONFIRM_MIN_S, (now_s - self._began_s) / 10), _CONFIRM_MAX_S)
        if now_s > self._confirmed_s + interval_s:
            self._confirm()
            jobs.trigger(self._own_event, SUPERVISE_WALKS)

    def _confirm(self) -> None:
        """Store the progress. Raises _ClaimLost, and ClientError if this node stays unable to commit."""

        def update(stored: Walk) -> Walk:
            if stored.claim != self._claim:
                raise _ClaimLost
            return replace(self._walk, is_superseded=self._walk.is_superseded or stored.is_superseded)

        for _ in attempts(1.0, _PATIENCE_S):
            with suppress(ClientError):
                self._store(update)
                return
        self._store(update)

    def _give_up(self, error: str) -> None:
        """Leave the walk to the other nodes, and to later attempts."""
        log.warning("cannot change the permissions of the share %r: %s", self._walk.grant.share, error)
        if self._walk.node is None and self._walk.error:
            return  # Each commit would wake all nodes again.
        with suppress(_ClaimLost, ClientError), store.connect(self._node) as connection:
            nodes = active(Cluster(connection).nodes())

            def release(stored: Walk) -> Walk:
                self._require_claimable(stored, nodes)
                return replace(stored, node=None, claim="", error=error)

            self._store(release)
            start_on_nodes(connection, set(nodes) - {self._pnn}, WAKE_WALKS.name)

    def _require_claimable(self, stored: Walk, nodes: list[int]) -> None:
        if stored.stage is Stage.ENDED or not walk_queue.may_claim(stored, self._pnn, nodes):
            raise _ClaimLost

    def _store(self, edit: Callable[[Walk], Walk]) -> None:
        with walk_queue.editing(self._node) as stored:
            index = next((index for index, each in enumerate(stored) if each.id == self._walk.id), None)
            if index is None:
                raise _ClaimLost
            stored[index] = edited = replace(edit(stored[index]), confirmed_s=time.time())
            for waiting in stored[index + 1 :]:
                if (
                    edited.stage is Stage.ENDED
                    and waiting.stage is not Stage.ENDED
                    and waiting.directory == edited.directory
                ):
                    waiting.confirmed_s = edited.confirmed_s  # Its turn begins now.
        # The stages keep a reference to the walk.
        for name in Walk.__slots__:
            setattr(self._walk, name, getattr(edited, name))
        self._confirmed_s = time.monotonic()


def _first_of(paths: Paths) -> Paths:
    return Paths(paths.count, paths.first[:1])


def _some_of_each_protocol(found: PreviewBatch) -> list[tuple[Miss, Paths]]:
    counts: Counter[str] = Counter()
    misses = []
    for miss, paths in found.misses:
        counts[miss.protocol] += 1
        if counts[miss.protocol] <= _FINDINGS_MAX:
            misses.append((miss, _first_of(paths)))
    return misses
