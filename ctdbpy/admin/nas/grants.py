# SPDX-License-Identifier: GPL-3.0-or-later
"""One grant or revoke of a command: checked before the commit, stored with it, and waited for afterwards."""

from __future__ import annotations

import secrets
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Self

from ctdbpy.admin.nas import walks
from ctdbpy.admin.nas.change import Outcome, run_here
from ctdbpy.admin.nas.preview import Preview, describe_effects, preview
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.nas.access.model.effects import Effect, Goal, Paths
from ctdbpy.nas.entries import Share
from ctdbpy.nas.grants.messages import Grant, Walk, goals_of
from ctdbpy.nas.kinds.share import identities
from ctdbpy.nas.subject import DESCRIBE_REACH, RESOLVE_GRANTEE
from ctdbpy.runtime import typed_json
from ctdbpy.servers.facts.domain_accounts import KnownAccounts
from ctdbpy.servers.storage.acls import Access, Account


class UnknownAccount(InvalidArgument):
    """is_certain: False while the domain does not answer."""

    def __init__(self, text: str, *, is_certain: bool) -> None:
        super().__init__(text)
        self.is_certain = is_certain


@dataclass(slots=True)
class GrantRequest:
    """Its methods raise ClientError.

    Attributes:
        listed: What the domain says of the share's lists; None if the account is a local one.
        is_for_guests: Whoever else works as their account gains or loses with them. That is only announced.
        preview: What the model has said. After `finish`, it has the findings of the walk.
    """

    cluster: Cluster
    grant: Grant
    listed: KnownAccounts | None = None
    is_for_guests: bool = False
    preview: Preview = field(default_factory=Preview)
    _walk: Walk | None = None

    @classmethod
    def resolve(cls, cluster: Cluster, share: str, name: str, access: Access | None) -> Self:
        """access: None revokes it. Raises UnknownAccount."""
        found = run_here(cluster, RESOLVE_GRANTEE, name=name, takes_id=access is None, share=share)
        if found["why_unknown"]:
            raise UnknownAccount(found["why_unknown"], is_certain=found["is_certain"])
        account, *aliases = typed_json.decoder(list[Account])(found["accounts"])
        listed = typed_json.decoder(KnownAccounts)(found["listed"]) if "listed" in found else None
        return cls(cluster, Grant(share, name, access, account, tuple(aliases)), listed)

    def find_in(self, share: Share) -> Share:
        """The share with one spelling for the account in its lists. The grant gets that spelling, too."""
        if self.listed is None:
            return share
        share = identities.followed(share, self.listed)
        share, name = identities.spelled_once(share, self.grant.name, self.grant.account.sid)
        self.grant = replace(self.grant, name=name)
        return share

    # -- before the commit -----------------------------------------------------------------------

    def review(
        self,
        planned: Outcome,
        share: Share,
        *,
        goals: Iterable[Goal] = (),
        is_deep: bool = False,
        may_go_unchecked: bool = False,
    ) -> None:
        """Refuse a grant that cannot work. Otherwise add its walk to the change.

        share: as the change leaves it. may_go_unchecked: a revoke goes on while the storage hangs.
        """
        self.grant = grant = replace(self.grant, share=share.name)
        goals = (*goals, *goals_of(grant.name, grant.access))
        revoked = [] if grant.access or self.is_for_guests else [grant.name]
        try:
            found = preview(self.cluster, planned, grant=grant, goals=goals, is_deep=is_deep, revoked=revoked)
        except ClientError as error:
            if grant.access or not may_go_unchecked:
                raise
            found = Preview(doubts=[f"its effect was not checked beforehand: {error}"])
        self.preview = found
        if found.why_unreachable and (grant.access or found.report.misses or found.twins):
            found.obstacles.append(self._describe_unreachable())
        if found.obstacles:
            causes = "; ".join(dict.fromkeys(found.obstacles))
            raise InvalidArgument(f"cannot {self._describe_aim()}, nothing was changed: {causes}")
        grant = replace(grant, is_lowering=found.is_lowering)
        self._walk = Walk(secrets.token_hex(8), grant, share.directory, goals, list(found.losers))
        planned.walks.append(typed_json.encode(self._walk))

    def check_side_effects(self, expected: Collection[Effect] = ()) -> str:
        """Refuse to change other users' access. Returns a warning about the rest, or "".

        A loss on files that do not exist yet is only announced. expected: what the command does anyway.
        """
        effects = self._side_effects(self.preview.side_effects.items(), expected)
        grave = {}
        for effect, paths in effects.items():
            # The last revoke gives back what the first grant has had to take on such files.
            if effect.is_certain and (not effect.creator or (effect.is_gain and self.grant.access)):
                grave[effect] = paths
        if grave and not (self.grant.includes_others or self.is_for_guests):
            raise InvalidArgument(
                "cannot change the access of this account to this share alone, nothing was changed: "
                f"{describe_effects(grave)}; if you want that, add --include-others"
            )
        return _describe_side_effects(effects)

    def _describe_aim(self) -> str:
        grant = self.grant
        if grant.access is None:
            return f"take '{grant.name}' out of {grant.share!r}"
        verb = "only read" if grant.access == Access.READ else "write to"
        return f"let '{grant.name}' {verb} {grant.share!r}"

    def _describe_unreachable(self) -> str:
        reason = self.preview.why_unreachable
        if self.grant.access:
            return reason
        return (
            f"{reason}, and the share's lists alone do not keep this account out; repeat this when the "
            "directory is back, or on a node that has it; until then, use 'ctdbctl user disable', or "
            "'invalid users'"
        )

    # -- after the commit ------------------------------------------------------------------------

    def finish(self, outcome: Outcome) -> str:
        """Wait for the walk, and add its warnings. Returns a note about the files."""
        assert self._walk is not None
        found = self.preview
        if found.why_unreachable:
            found.doubts = []
            return f"its files follow when they are back: {found.why_unreachable}"
        walk = walks.wait_for(self.cluster, self._walk)
        if walk.error:
            raise ClientError(
                f"the lists of the share {walk.grant.share!r} are changed, but not all its files: "
                f"{walk.error}"
            )
        # The walk has seen all files, and the preview perhaps only the top.
        unforeseen = self._side_effects(walk.side_effects, found.report.effects)
        outcome.warnings += filter(None, [_describe_side_effects(unforeseen), *walk.warnings])
        found.report.misses, found.kept, found.linked = dict(walk.misses), walk.tally.kept, walk.tally.linked
        return f"changed {walk.tally.changed:,} of {walk.tally.files:,} files and directories"

    def _side_effects(
        self, effects: Iterable[tuple[Effect, Paths]], known: Collection[Effect]
    ) -> dict[Effect, Paths]:
        found = {}
        for effect, paths in effects:
            is_by_own_smb = (effect.share.lower(), effect.protocol) == (self.grant.share.lower(), "SMB")
            if effect not in known and not (self.is_for_guests and is_by_own_smb):
                found[effect] = paths
        return found


def describe_reach(cluster: Cluster, share: str) -> list[str]:
    """A note that says who can reach a share now. There is none if the node cannot tell."""
    try:
        return [run_here(cluster, DESCRIBE_REACH, share=share)]
    except ClientError:
        return []


def _describe_side_effects(effects: Mapping[Effect, Paths]) -> str:
    return f"other users' rights do not stay exactly the same: {describe_effects(effects)}" if effects else ""
