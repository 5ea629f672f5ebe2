# SPDX-License-Identifier: GPL-3.0-or-later
"""The node action that says who would gain and who would lose by a change. It changes nothing.

Like a grant, it goes through large trees in batches.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any

from ctdbpy.errors import CtdbpyError
from ctdbpy.services.access import tree_permissions
from ctdbpy.services.access.model.comparison import Comparison, Pair, Route, nfs_routes, smb_routes
from ctdbpy.services.access.model.decisions import Right, Verdict
from ctdbpy.services.access.model.effects import Effect, Miss, Paths, Report
from ctdbpy.services.access.model.nfs import NfsExport
from ctdbpy.services.access.model.permissions import Permissions
from ctdbpy.services.access.model.sessions import Location, Parts, format_path, split_path
from ctdbpy.services.access.model.smb import SmbShare
from ctdbpy.services.access.population import NodePopulation, knows_all_users
from ctdbpy.services.access.tree_permissions import Result, Visit
from ctdbpy.services.facts.nfs_servers import AclFault
from ctdbpy.services.nas.access import directories, grants, reach
from ctdbpy.services.nas.access.messages import Cursor, Grant, Loser, PreviewBatch, Proposal
from ctdbpy.services.nas.access.snapshot import Snapshot, overlap, read_acl_faults
from ctdbpy.services.nas.entries import SAMBA, Account, Export, Share, decode_changes
from ctdbpy.services.nas.kinds import acl_leaks
from ctdbpy.services.nfs.servers import ganesha_acls
from ctdbpy.services.runtime import typed_json
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.storage.acls import Access
from ctdbpy.services.storage.shared_directory import OpenDirectory


@action("preview.compare", script=SAMBA)
def compare(event: ScriptEvent, *, proposal: Any, cursor: Any) -> Any:
    """The next `PreviewBatch` of a `Proposal`, from a `Cursor` on."""
    asked = typed_json.decoder(Proposal)(proposal)
    timer = grants.BatchTimer()
    before = Snapshot.read(event)
    preview = _Preview(event, asked, before, before.after(event, decode_changes(asked.changes)), timer)
    return typed_json.encode(preview.run(typed_json.decoder(Cursor)(cursor)))


@dataclass(frozen=True, slots=True)
class _Tree:
    """The files of a share, or of an export, whose name is its path."""

    name: str
    top: Parts
    is_share: bool = True


@dataclass(slots=True)
class _Preview:
    event: ScriptEvent
    proposal: Proposal
    before: Snapshot
    after: Snapshot
    timer: grants.BatchTimer
    batch: PreviewBatch = field(default_factory=PreviewBatch)

    def run(self, start: Cursor) -> PreviewBatch:
        after = start.after
        for index, tree in list(enumerate(self._trees()))[start.index :]:
            comparison = self._prepare(tree)
            after = self._compare(tree, comparison, after)
            self._collect(comparison)
            if after is not None or self.timer.is_over():
                self.batch.cursor = Cursor(index + 1) if after is None else Cursor(index, after)
                break
        return self.batch

    # -- what to compare -------------------------------------------------------------------------

    def _trees(self) -> list[_Tree]:
        """The shares and exports that the change concerns. A change of an account concerns all shares."""
        if self.proposal.grant is not None:
            share = self.before.share(self.proposal.grant.share)
            return [_Tree(share.name, share.top)]
        has_accounts = bool(self._changed_accounts())
        trees = []
        for share in self.before.shares.values():
            is_changed = Share.key_for(share.name) in self.proposal.changes
            if is_changed or (has_accounts and share.is_for_files):
                trees.append(_Tree(share.name, share.top))
        for key in self.proposal.changes:
            if export := self.before.document.at(Export, key):
                trees.append(_Tree(export.path, split_path(export.path), is_share=False))
        return trees

    def _changed_accounts(self) -> list[str]:
        found = (self.before.document.at(Account, key) for key in self.proposal.changes)
        return [each.list_entry for each in found if each is not None]

    def _prepare(self, tree: _Tree) -> Comparison:
        routes = self._routes(tree)
        subject = self.proposal.grant.name if self.proposal.grant else ""
        named = [subject, *self._changed_accounts(), *(goal.subject for goal in self.proposal.goals)]
        for route in routes:
            for server in route.servers:
                if isinstance(server, SmbShare):
                    named += server.lists.entries
        population = NodePopulation(self.before.accounts, self.after.accounts, named)
        return Comparison(Report(), routes, population, tree.name, subject, self.proposal.goals)

    def _routes(self, tree: _Tree) -> list[Route]:
        """A share's own routes come first. Other shares with its files count if the permissions change."""
        names = [tree.name] if tree.is_share else []
        if self.proposal.grant or self.proposal.steps:
            for other in self.before.shares.values():
                if (
                    other.name != tree.name
                    and other.is_for_files
                    and other.top
                    and overlap(other.top, tree.top)
                ):
                    names.append(other.name)
        routes = []
        for name in names:
            routes += smb_routes(self.before.share(name), self.after.share(name))
        for top in self.before.exports_near(tree.top) if tree.top else ():
            exports = Pair(self.before.exports[top], self.after.exports.get(top, NfsExport(top, ())))
            routes += nfs_routes(exports, tree.name, tree.top)
        return routes

    # -- comparing -------------------------------------------------------------------------------

    def _compare(self, tree: _Tree, comparison: Comparison, after: Parts | None) -> Parts | None:
        """Compare the files of a tree. Returns where the time has ended, or None."""
        location = self.before.configuration.location_of(tree.name) if tree.is_share else None
        with ExitStack() as stack:
            try:
                directory = stack.enter_context(directories.opened(tree.top, location))
            except CtdbpyError as error:
                self.batch.doubts.append(f"the files of {tree.name!r} were not compared: {error}")
                unknown = Location(tree.top, ())
                comparison.add(Pair(unknown, unknown))
                self._check_top(comparison, unknown)
                return None
            return self._walk(
                tree, comparison, directory, directories.read_parents(tree.top, location), after
            )

    def _walk(
        self,
        tree: _Tree,
        comparison: Comparison,
        directory: OpenDirectory,
        parents: tuple[Permissions, ...],
        after: Parts | None,
    ) -> Parts | None:
        grant, change = self.proposal.grant, None
        if grant is not None:
            change = grants.tree_change(self.after.document, self.after.share(tree.name), grant)
        present_top = tree_permissions.read_permissions(directory)
        largest: Visit | None = None
        stopped_at = None
        for visit in tree_permissions.walk(
            self._rehearsed(tree, directory), change, writes=False, after=after
        ):
            parts = tree.top + visit.place
            self._note(visit, parts)
            if visit.is_readable:
                new = Location(parts, parents + visit.after)
                old = Location(parts, (*parents, present_top, *visit.before[1:]))
                comparison.add(Pair(old, new), is_left_alone=visit.is_left_alone)
                if not visit.place:
                    self._check_top(comparison, new)
            if visit.result is Result.CHANGED:
                largest = max(largest or visit, visit, key=lambda each: each.after[-1].size_bytes)
            if not self.proposal.is_deep or self.batch.obstacles:
                break
            if self.timer.is_over():
                stopped_at = visit.place
                break
        if grant and grant.access and largest and not tree_permissions.fits(directory, largest.after[-1]):
            self.batch.obstacles.append(
                f"the file system cannot store the ACL for {format_path(tree.top + largest.place)!r}; "
                "it has no POSIX ACLs, or no room for more entries: grant to a group in place of single users"
            )
        return stopped_at

    def _rehearsed(self, tree: _Tree, directory: OpenDirectory) -> OpenDirectory:
        share = self.after.document.get(Share, tree.name)
        if share is None or share.key not in self.proposal.steps:
            return directory
        return directories.rehearse(directory, share, self.proposal.steps[share.key])

    def _note(self, visit: Visit, parts: Parts) -> None:
        self.batch.files += 1
        if visit.result in (Result.KEPT, Result.FAILED):
            self.batch.kept.setdefault(visit.reason, Paths()).extend(1, [format_path(parts)])

    def _check_top(self, comparison: Comparison, top: Location) -> None:
        """A grant that does not even work at the top of its share is refused."""
        grant = self.proposal.grant
        if grant is None or not grant.access:
            return
        for goal in self.proposal.goals:
            if goal.subject == grant.name and (obstacle := comparison.find_obstacle(top, goal)):
                self.batch.obstacles.append(obstacle)
        if not self._is_lowering(grant, comparison):
            self.batch.obstacles += self._find_acl_leaks(grant.share)
        self.batch.audience = reach.describe_audience(self.event, comparison, top)

    def _is_lowering(self, grant: Grant, comparison: Comparison) -> bool:
        """Whether a grant makes a reader of an account that the share names, or that could write."""
        if grant.access != Access.READ:
            return False
        effects = comparison.report.effects
        has_loss = any(not (each.is_gain or each.is_side_effect) for each in effects)
        return has_loss or self.before.share(grant.share).lists.grants(grant.name)

    def _find_acl_leaks(self, name: str) -> Iterator[str]:
        """Why the NFS server must not get the ACLs of a grant."""
        share = self.before.document.get(Share, name)
        if share is None or share.client:
            return
        exports = acl_leaks.guarded_exports(share.path, self.before.document.values(Export))
        faults = read_acl_faults(self.event) if exports else {}
        if ganesha_acls.find_misread(share.path, AclFault.IGNORES_MODE, 0):
            # The directory has a default ACL already, so the grant makes that fault no worse.
            faults = {fsal: each for fsal, each in faults.items() if each != AclFault.IGNORES_MODE}
        yield from acl_leaks.find_leaks(exports, faults)

    def _collect(self, comparison: Comparison) -> None:
        self.batch.effects += comparison.report.effects.items()
        self.batch.misses += comparison.report.misses.items()
        self.batch.unknown = self.batch.unknown or comparison.unknown
        self.batch.losers += self._find_losers(comparison)
        if self._changed_accounts():
            for person in comparison.outdated_sessions():
                if not person.is_stand_in:
                    self.batch.losers.append(Loser(comparison.share, person.name, Right.WRITE))

    def _find_losers(self, comparison: Comparison) -> Iterator[Loser]:
        """Those whom the command has to disconnect. For a loss by the settings, the nodes do that."""
        report = comparison.report
        taken = {goal.right for goal in self.proposal.goals if goal.wanted is Verdict.NO}
        losses: list[Effect | Miss] = [each for each in report.effects if not (each.is_gain or each.creator)]
        losses += [each for each in report.misses if each.verdict is Verdict.UNKNOWN and each.right in taken]
        for each in losses:
            if each.protocol != SmbShare.PROTOCOL:
                continue
            if comparison.population.find(each.user).before.is_stand_in:
                if not knows_all_users(self.before.accounts):
                    yield Loser(each.share, comparison.subject, each.right)
            elif comparison.keeps_setting(each.share, each.user, each.right):
                yield Loser(each.share, each.user, each.right)
