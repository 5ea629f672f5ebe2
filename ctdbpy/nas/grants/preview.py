# SPDX-License-Identifier: GPL-3.0-or-later
"""The node action that says who would gain and who would lose by a change. It changes nothing.

A large tree takes longer than one node action may. So each call works for some seconds, and returns where it
has stopped.
"""

from __future__ import annotations

import time
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from typing import Any, Final

from ctdbpy.errors import CtdbpyError
from ctdbpy.nas.access import tree_permissions
from ctdbpy.nas.access.model.comparison import Pair
from ctdbpy.nas.access.model.effects import Paths
from ctdbpy.nas.access.model.permissions import Permissions
from ctdbpy.nas.access.model.sessions import Location, Parts, format_path, split_path
from ctdbpy.nas.access.tree_permissions import Mode, Result, Visit
from ctdbpy.nas.entries import Export, Share, decode_changes
from ctdbpy.nas.grants import directories, grant_checks, grants, reach
from ctdbpy.nas.grants.grants import PreparedGrant
from ctdbpy.nas.grants.messages import Cursor, Grant, PreviewBatch, Proposal
from ctdbpy.nas.grants.snapshot import Snapshot
from ctdbpy.nas.grants.tree_review import Tree, TreeReview, changed_accounts
from ctdbpy.runtime import typed_json
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage.acls import Access
from ctdbpy.servers.storage.shared_directory import OpenDirectory

#: A batch works for so long. A node action has 50 s.
_BATCH_MIN_S: Final = 5.0
_BATCH_MAX_S: Final = 40.0


def compare(node: Node, *, proposal: Any, cursor: Any) -> Any:
    """The next `PreviewBatch` of a `Proposal`, from a `Cursor` on."""
    asked = typed_json.decoder(Proposal)(proposal)
    timer = _BatchTimer()
    before = Snapshot.read_for_command(node)
    preview = _Preview(node, asked, before, before.after(decode_changes(asked.changes)), timer)
    return typed_json.encode(preview.run(typed_json.decoder(Cursor)(cursor)))


class _BatchTimer:
    """Says when a batch has to return. Ask after each file.

    Each batch first lists the folders in which the last one has stopped. It then works at least ten times as
    long as that took, so that the time for a huge folder grows only with its size.
    """

    def __init__(self) -> None:
        self._began_s = time.monotonic()
        self._length_s: float | None = None

    def is_over(self) -> bool:
        elapsed_s = time.monotonic() - self._began_s
        if self._length_s is None:
            self._length_s = min(max(_BATCH_MIN_S, 10 * elapsed_s), _BATCH_MAX_S)
        return elapsed_s > self._length_s


@dataclass(slots=True)
class _Preview:
    node: Node
    proposal: Proposal
    before: Snapshot
    after: Snapshot
    timer: _BatchTimer
    batch: PreviewBatch = field(default_factory=PreviewBatch)

    def run(self, start: Cursor) -> PreviewBatch:
        grant = self.proposal.grant
        if grant is not None and self.before.document.get(Share, grant.share) is None:
            # Samba does not have the share yet. The walk will report what stands in the way.
            self.batch.obstacles += grant_checks.find_acl_leaks(self.node, self.after.document, grant.share)
            return self.batch
        after = start.after
        for index, tree in list(enumerate(self._trees()))[start.index :]:
            after = self._compare(tree, after)
            if after is not None or self.timer.is_over():
                self.batch.cursor = Cursor(index + 1) if after is None else Cursor(index, after)
                break
        return self.batch

    def _trees(self) -> list[Tree]:
        """The shares and exports that the change concerns. A change of an account concerns all shares."""
        if self.proposal.grant is not None:
            share = self.before.share(self.proposal.grant.share)
            return [Tree(share.name, share.top)]
        has_accounts = bool(changed_accounts(self.before, self.proposal))
        trees = []
        for share in self.before.shares.values():
            is_changed = Share.key_for(share.name) in self.proposal.changes
            if is_changed or (has_accounts and share.is_for_files):
                trees.append(Tree(share.name, share.top))
        for key in self.proposal.changes:
            if export := self.before.document.at(Export, key):
                trees.append(Tree(export.path, split_path(export.path), is_share=False))
        return trees

    # -- comparing -------------------------------------------------------------------------------

    def _compare(self, tree: Tree, after: Parts | None) -> Parts | None:
        """Compare the files of a tree. Returns where the time has ended, or None."""
        location = self.before.configuration.location_of(tree.name) if tree.is_share else None
        with ExitStack() as stack:
            try:
                directory = stack.enter_context(directories.opened(self.node, tree.top, location))
            except CtdbpyError as error:
                self._compare_settings(tree, str(error))
                return None
            return self._walk(tree, directory, directories.read_parents(tree.top, location), after)

    def _compare_settings(self, tree: Tree, why_unreachable: str) -> None:
        self.batch.doubts.append(f"the files of {tree.name!r} were not compared: {why_unreachable}")
        self.batch.why_unreachable = why_unreachable
        twins = [
            each for each in self.before.shares.values() if each.top == tree.top and each.name != tree.name
        ]
        self.batch.twins = [each.name for each in twins]
        review = TreeReview(self.before, self.after, tree, self.proposal)
        unknown = Location(tree.top, ())
        review.comparison.add(Pair(unknown, unknown))
        self._check_revoked(review, Pair(unknown, unknown))
        review.collect(self.batch)

    def _walk(
        self, tree: Tree, directory: OpenDirectory, parents: tuple[Permissions, ...], after: Parts | None
    ) -> Parts | None:
        present_top = tree_permissions.read_permissions(directory)
        prepared = None
        if self.proposal.grant is not None:
            prepared = self._prepare(self.proposal.grant, tree, Location(tree.top, (*parents, present_top)))
        review = TreeReview(self.before, self.after, tree, self.proposal, prepared.twins if prepared else ())
        change, borders = (prepared.change, prepared.borders) if prepared else (None, None)
        is_deep = self.proposal.is_deep or after is not None
        largest: Visit | None = None
        stopped_at = None
        top = self._rehearsed(tree, directory)
        for visit in tree_permissions.walk(top, change, Mode.PREVIEW, borders, after=after):
            self._note(visit, tree.top + visit.place)
            file = review.add(visit, parents, present_top)
            if file and not visit.place:
                is_deep |= self._review_top(prepared, review, file)
            if visit.result is Result.CHANGED:
                largest = max(largest or visit, visit, key=lambda each: each.after[-1].size_bytes)
            if not is_deep or self.batch.obstacles:
                break
            if self.timer.is_over():
                stopped_at = visit.place
                break
        review.collect(self.batch)
        if change and change.gives and largest and not tree_permissions.fits(directory, largest.after[-1]):
            self.batch.obstacles.append(
                f"the file system cannot store the ACL for {format_path(tree.top + largest.place)!r}; "
                "it has no POSIX ACLs, or no room for more entries: grant to a group in place of single users"
            )
        return stopped_at

    def _rehearsed(self, tree: Tree, directory: OpenDirectory) -> OpenDirectory:
        share = self.after.document.get(Share, tree.name)
        if share is None or share.key not in self.proposal.steps:
            return directory
        return directories.rehearse(directory, share, self.proposal.steps[share.key])

    def _note(self, visit: Visit, parts: Parts) -> None:
        self.batch.files += 1
        if visit.result in (Result.KEPT, Result.FAILED):
            self.batch.kept.setdefault(visit.reason, Paths()).extend(1, [format_path(parts)])
        elif visit.result is Result.CHANGED and visit.links > 1:
            self.batch.linked.extend(1, [format_path(parts)])

    # -- grants ----------------------------------------------------------------------------------

    def _prepare(self, grant: Grant, tree: Tree, top: Location) -> PreparedGrant:
        comparison = TreeReview(self.before, self.after, tree, self.proposal).comparison
        self.batch.is_lowering = grant_checks.is_lowering(grant, comparison, top)
        prepared = grants.prepare(self.node, self.after, replace(grant, is_lowering=self.batch.is_lowering))
        self.batch.twins = [each.name for each in prepared.twins]
        return prepared

    def _review_top(self, prepared: PreparedGrant | None, review: TreeReview, top: Pair[Location]) -> bool:
        """Returns whether a file further down can be a reason to refuse the command, too."""
        self._check_revoked(review, top)
        if prepared is None:
            return False
        self._check_top(prepared, review, top)
        return review.comparison.may_concern_others(top.after, prepared.change.trustees)

    def _check_revoked(self, review: TreeReview, top: Pair[Location]) -> None:
        for name in self.proposal.revoked:
            if obstacle := grant_checks.GroupRights(name, self.before, review.comparison, top).why_raised():
                self.batch.obstacles.append(obstacle)

    def _check_top(self, prepared: PreparedGrant, review: TreeReview, top: Pair[Location]) -> None:
        """A grant that does not even work at the top of its share is refused."""
        grant, comparison = prepared.grant, review.comparison
        if not grant.access:
            rights = grant_checks.GroupRights(grant.name, self.before, comparison, top)
            self.batch.advice, self.batch.is_shut_out = rights.describe_remainder(), rights.is_shut_out()
            return
        for goal in self.proposal.goals:
            if goal.subject == grant.name and (obstacle := comparison.find_obstacle(top.after, goal)):
                self.batch.obstacles.append(obstacle)
        is_named = grant.access == Access.READ and self.before.share(grant.share).lists.grants(grant.name)
        if not (grant.is_lowering or is_named):
            self.batch.obstacles += grant_checks.find_acl_leaks(self.node, self.before.document, grant.share)
        self.batch.audience = reach.describe_audience(self.node, comparison, top.after)
