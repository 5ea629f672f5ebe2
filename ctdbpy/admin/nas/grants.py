# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes who may use a share: preview the change, commit its lists, and then go through its files."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from ctdbpy.admin.nas import actions
from ctdbpy.admin.nas.change import Changes, Current, Outcome, change, put, require_ready, run_here
from ctdbpy.admin.nas.preview import Preview, describe_effects, disconnect_losers, preview
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.services.access.model.decisions import Right, Verdict
from ctdbpy.services.access.model.effects import Effect, Goal, Paths
from ctdbpy.services.access.tree_permissions import Result
from ctdbpy.services.nas.access.messages import Grant
from ctdbpy.services.nas.entries import Share
from ctdbpy.services.nas.kinds.share import lists
from ctdbpy.services.nas.kinds.share.planning import needs_grant
from ctdbpy.services.storage.acls import Access


@dataclass(slots=True)
class ShareChange:
    """One command's change of a share. Its methods raise ClientError.

    Attributes:
        includes_closed: A grant also opens closed folders.
        includes_others: The command goes on although it changes the access of users whom it does not name.
        preview: What the model has said, once the change has run.
    """

    cluster: Cluster
    name: str
    is_dry_run: bool = False
    includes_closed: bool = False
    includes_others: bool = False
    preview: Preview = field(default_factory=Preview)
    _needs_walk: bool = False
    _grant: Grant | None = None
    _unchecked: str = ""
    _goals: list[Goal] = field(default_factory=list)

    def set_access(self, account: str, access: Access | None) -> Outcome:
        """Change the access of a user or @group. access: None revokes it."""
        require_ready(self.cluster)
        why_unknown = run_here(self.cluster, actions.CHECK_GRANTEE, name=account, takes_id=access is None)

        def edit(current: Current) -> Changes:
            old = current.managed_share(self.name)
            if not why_unknown:
                return put(self._with_access(old, current, account, access))
            # A name that was deleted from its domain can still be taken out of the lists.
            if access or not lists.of(old, current.defaults).grants(account):
                raise InvalidArgument(why_unknown)
            return put(lists.without(old, account, current.defaults))

        def review(planned: Outcome) -> None:
            # The planner would give an empty directory all new permissions. Only this account's may change.
            planned.steps, planned.directory_notes = {}, []
            self._review(planned)
            self._check_side_effects(planned)

        outcome = self._run(edit, review)
        if why_unknown:
            outcome.warnings.append(f"the permissions of the files stay as they are: {why_unknown}")
        return outcome

    def set_settings(self, update: Callable[[Current], Share], *, guest: bool | None = None) -> Outcome:
        """Give the share the value that `update` returns. guest: admit guests, or shut them out."""
        account, is_mapped = "", True
        if guest is not None:
            account, is_mapped = run_here(self.cluster, actions.FIND_GUEST)

        def edit(current: Current) -> Changes:
            new = update(current)
            self._goals = _goals_of_settings(current.managed_share(self.name), new, current)
            self._needs_walk = _may_close_files(current.managed_share(self.name), new, current)
            if guest is None:
                return put(new)
            access = Access.READ if new.read_only else Access.MODIFY
            new = self._with_access(new, current, account, access if guest else None)
            return put(replace(new, options=(new.options or {}) | {"guest ok": "yes" if guest else "no"}))

        def review(planned: Outcome) -> None:
            self._review(planned)
            # Whoever works as the guests' account in an export or in another share has its rights.
            effects = self.preview.side_effects.items()
            own = Share.key_for(self.name), "SMB"
            self._announce(
                planned, {e: paths for e, paths in effects if (Share.key_for(e.share), e.protocol) != own}
            )

        outcome = self._run(edit, review)
        if guest and not is_mapped:
            outcome.warnings.append(
                "Windows sends a name even as a guest, so set 'map to guest = bad user' in [global]"
            )
        return outcome

    def _with_access(self, share: Share, current: Current, account: str, access: Access | None) -> Share:
        """The share with the lists for a grant. Its files follow after the commit."""
        if share.homes:
            raise InvalidArgument(f"cannot change the permissions of {share}: each home belongs to its user")
        self._grant = Grant(share.name, account, access, self.includes_closed)
        if access is None:
            return lists.without(share, account, current.defaults)
        return lists.with_grant(share, account, current.defaults, may_write=access != Access.READ)

    def _run(self, edit: Callable[[Current], Changes], review: Callable[[Outcome], None]) -> Outcome:
        keep = [Share.key_for(self.name)]
        outcome = change(
            self.cluster, edit, with_shares=True, keep=keep, is_dry_run=self.is_dry_run, review=review
        )
        old = Current(outcome.before).managed_share(self.name)
        outcome.require_success(f"cannot change {old.name!r}, it keeps its settings")
        if self._unchecked:
            raise ClientError(
                f"the lists of {old} are changed, but not its files; repeat this command: {self._unchecked}"
            )
        outcome.warnings += self.preview.warnings
        if self._grant is not None:
            outcome.warnings = [
                each for each in outcome.warnings if each != needs_grant(old, [self._grant.name])
            ]
            if not self.is_dry_run:
                try:
                    outcome.notes.append(_pass_down(self.cluster, self._grant))
                finally:
                    disconnect_losers(self.cluster, self.preview, outcome)
        elif self._needs_walk and not self.is_dry_run:
            disconnect_losers(self.cluster, self.preview, outcome)
        return outcome

    def _review(self, planned: Outcome) -> None:
        grant, goals = self._grant, self._goals
        if grant is None and not self.is_dry_run:
            if goals or self._needs_walk:
                self._check_goals(planned)
            return
        if grant is not None:
            goals = [*goals, *_goals_of_grant(grant.name, grant.access)]
        try:
            self.preview = preview(self.cluster, planned, grant=grant, goals=goals)
        except ClientError as error:
            # A name has to leave the lists even while the storage hangs.
            if self.is_dry_run or grant is None or grant.access:
                raise
            self._unchecked = str(error)
        if grant is not None and self.preview.obstacles:
            verb = "only read" if grant.access == Access.READ else "write to"
            causes = "; ".join(dict.fromkeys(self.preview.obstacles))
            raise InvalidArgument(
                f"cannot let '{grant.name}' {verb} {grant.share!r}, nothing was changed: {causes}"
            )

    def _check_goals(self, planned: Outcome) -> None:
        """Check new settings, mostly at the top. A failure does not stop them: they may be its repair."""
        try:
            self.preview = preview(self.cluster, planned, goals=self._goals, is_deep=self._needs_walk)
        except ClientError as error:
            planned.warnings.append(f"its effect on access was not checked: {error}")

    def _check_side_effects(self, planned: Outcome) -> None:
        """Refuse to change other users' access. A loss on files that do not exist yet is only announced."""
        effects = self.preview.side_effects
        # The last revoke gives back what the first grant has had to take on such files.
        is_grant = bool(self._grant and self._grant.access)
        grave = {}
        for effect, paths in effects.items():
            if effect.is_certain and (not effect.creator or (effect.is_gain and is_grant)):
                grave[effect] = paths
        if grave and not self.includes_others:
            raise InvalidArgument(
                "cannot change the access of this account alone, nothing was changed: "
                f"{describe_effects(grave)}; if you want that, add --include-others"
            )
        self._announce(planned, effects)

    def _announce(self, planned: Outcome, effects: Mapping[Effect, Paths]) -> None:
        if effects:
            text = f"other users' rights do not stay exactly the same: {describe_effects(effects)}"
            if self.is_dry_run or self.cluster.announce is None:
                planned.warnings.append(text)
            else:
                self.cluster.announce(text)


def describe_reach(cluster: Cluster, share: str) -> list[str]:
    """A note that says who can reach a share now. There is none if the node cannot tell."""
    try:
        return [run_here(cluster, actions.DESCRIBE_REACH, share=share)]
    except ClientError:
        return []


def _goals_of_grant(name: str, access: int | None) -> list[Goal]:
    return [
        Goal(name, Right.READ, Verdict.YES if access else Verdict.NO),
        Goal(name, Right.WRITE, Verdict.YES if access == Access.MODIFY else Verdict.NO),
    ]


def _goals_of_settings(old: Share, new: Share, current: Current) -> list[Goal]:
    """What an administrator expects of new names in a share's fields, and of making it read-only."""
    goals = [Goal(name, Right.READ, Verdict.YES) for name in sorted(new.added("allow", old))]
    for name in sorted(new.added("read", old)):
        goals += _goals_of_grant(name, Access.READ)
    for name in sorted(new.added("write", old)):
        goals += _goals_of_grant(name, Access.MODIFY)
    before, after = lists.of(old, current.defaults), lists.of(new, current.defaults)
    if after.has_no_writers and not before.has_no_writers:
        goals.append(Goal("", Right.WRITE, Verdict.NO))
    return goals


def _may_close_files(old: Share, new: Share, current: Current) -> bool:
    """Whether only the files can tell who loses by new settings. A group may have less than the others."""
    before, after = ({**current.defaults, **(each.options or {})} for each in (old, new))
    return any(after.get(name) and after[name] != before.get(name) for name in ("veto files", "force group"))


def _pass_down(cluster: Cluster, grant: Grant) -> str:
    """Change the files of a share, and return a note that counts them."""
    counts: Counter[str] = Counter()
    examples: dict[str, str] = {}
    unfinished = f"the lists of the share {grant.share!r} are changed, but not all its files"
    after = None
    try:
        while after is not None or not counts:
            cluster.progress(f"all files have their permissions ({counts.total():,} so far)")
            batch = run_here(
                cluster,
                actions.PASS_DOWN,
                share=grant.share,
                name=grant.name,
                access=grant.access,
                after=after,
                includes_closed=grant.includes_closed,
            )
            counts.update(batch["counts"])
            examples, after = batch["examples"] | examples, batch["after"]
    except (ClientError, KeyboardInterrupt) as error:
        raise ClientError(f"{unfinished}; repeat this command: {str(error) or 'interrupted'}") from None
    if count := counts[Result.FAILED]:
        raise ClientError(f"{unfinished}: {count:,} failed, first {examples[Result.FAILED]}")
    return f"changed {counts[Result.CHANGED]:,} of {counts.total():,} files and directories"
