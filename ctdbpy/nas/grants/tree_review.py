# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares everybody's access to the files of one share or export, before and after a change."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from ctdbpy.nas.access.model.comparison import Comparison, Pair, Route, nfs_routes, smb_routes
from ctdbpy.nas.access.model.decisions import Right, Verdict
from ctdbpy.nas.access.model.effects import Effect, Miss, Report
from ctdbpy.nas.access.model.nfs import NfsExport
from ctdbpy.nas.access.model.permissions import Permissions
from ctdbpy.nas.access.model.sessions import Location, Parts
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.nas.access.population import NodePopulation, knows_all_users
from ctdbpy.nas.access.tree_permissions import Visit
from ctdbpy.nas.entries import Account
from ctdbpy.nas.grants.messages import Loser, PreviewBatch, Proposal
from ctdbpy.nas.grants.snapshot import Snapshot, overlap


@dataclass(frozen=True, slots=True)
class Tree:
    """The files of a share, or of an export, whose name is its path."""

    name: str
    top: Parts
    is_share: bool = True


def changed_accounts(before: Snapshot, proposal: Proposal) -> list[str]:
    found = (before.document.at(Account, key) for key in proposal.changes)
    return [each.list_entry for each in found if each is not None]


class TreeReview:
    """twins: the other shares of the tree's directory, if the proposal is a grant."""

    def __init__(
        self,
        before: Snapshot,
        after: Snapshot,
        tree: Tree,
        proposal: Proposal,
        twins: Sequence[SmbShare] = (),
    ) -> None:
        self._before, self._after = before, after
        self._tree = tree
        self._proposal = proposal
        self._twins = [each.name for each in twins]
        self._accounts = changed_accounts(before, proposal)
        self._doubts = Report()

        routes = self._routes()
        subject = proposal.grant.name if proposal.grant else ""
        named = [subject, *self._accounts, *(goal.subject for goal in proposal.goals)]
        for route in routes:
            for server in route.servers:
                if isinstance(server, SmbShare):
                    named += server.lists.entries
        population = NodePopulation(before.accounts, after.accounts, named)
        self.comparison = Comparison(
            Report(), routes, population, tree.name, subject, proposal.goals, self._twins
        )

    def add(
        self, visit: Visit, parents: tuple[Permissions, ...], present_top: Permissions | None = None
    ) -> Pair[Location] | None:
        """Compare one file, unless it cannot be read.

        parents: the folders above the tree. present_top: its top, if the walk has seen a rehearsed one.
        """
        if not visit.is_readable:
            return None
        parts = self._tree.top + visit.place
        old = Location(parts, (*parents, present_top or visit.before[0], *visit.before[1:]))
        file = Pair(old, Location(parts, parents + visit.after))
        self.comparison.add(file, is_left_alone=visit.is_left_alone)
        return file

    def add_border(self, visit: Visit, parents: tuple[Permissions, ...]) -> None:
        """The walk does not enter this folder, which belongs to another share or export."""
        folder = Location(self._tree.top + visit.place, parents + visit.after)
        for miss in dict.fromkeys(self.comparison.doubts_below(folder)):
            self._doubts.add(miss, "/".join(visit.place))

    def collect(self, batch: PreviewBatch) -> None:
        """Add the results to a batch."""
        comparison = self.comparison
        batch.effects += comparison.report.effects.items()
        batch.misses += comparison.report.misses.items()
        missed = {(each.user, each.protocol) for each in comparison.report.misses}
        doubts = self._doubts.misses.items()
        batch.misses += [(each, paths) for each, paths in doubts if (each.user, each.protocol) not in missed]
        batch.unknown = batch.unknown or comparison.unknown
        batch.losers += self._find_losers()
        if self._accounts:
            for person in comparison.outdated_sessions():
                if not person.is_stand_in:
                    batch.losers.append(Loser(comparison.share, person.name, Right.WRITE))

    def _routes(self) -> list[Route]:
        """A share's own routes come first. Other shares with its files count if the permissions change."""
        tree = self._tree
        names = [tree.name] if tree.is_share else []
        if self._proposal.grant or self._proposal.steps:
            for other in self._before.shares.values():
                has_files = other.is_for_files and other.top and overlap(other.top, tree.top)
                if other.name != tree.name and (has_files or other.name in self._twins):
                    names.append(other.name)
        routes = []
        for name in names:
            pair = self._before.share(name), self._after.share(name)
            if name in self._twins:  # It may reach the directory by another path.
                pair = replace(pair[0], top=tree.top), replace(pair[1], top=tree.top)
            routes += smb_routes(*pair)
        for top in self._before.exports_near(tree.top) if tree.top else ():
            exports = Pair(self._before.exports[top], self._after.exports.get(top, NfsExport(top, ())))
            routes += nfs_routes(exports, tree.name, tree.top)
        return routes

    def _find_losers(self) -> Iterator[Loser]:
        """Those whom the command has to disconnect. For a loss by the settings, the nodes do that."""
        comparison = self.comparison
        report = comparison.report
        taken = {goal.right for goal in self._proposal.goals if goal.wanted is Verdict.NO}
        losses: list[Effect | Miss] = [each for each in report.effects if not (each.is_gain or each.creator)]
        losses += [each for each in report.misses if each.verdict is Verdict.UNKNOWN and each.right in taken]
        for each in losses:
            # smbd checks the right to delete at each attempt.
            if each.protocol != SmbShare.PROTOCOL or each.right is Right.DELETE:
                continue
            if comparison.population.find(each.user).before.is_stand_in:
                if not knows_all_users(self._before.accounts):
                    yield Loser(each.share, comparison.subject, each.right)
            elif comparison.keeps_setting(each.share, each.user, each.right):
                yield Loser(each.share, each.user, each.right)
