# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes who may use a share: preview the change, commit its lists with their walks, and wait for those."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.admin.nas.change import Changes, Current, Outcome, change, put, require_ready, run_here
from ctdbpy.admin.nas.grants import GrantRequest, UnknownAccount
from ctdbpy.admin.nas.preview import Preview, disconnect_losers, preview
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.nas.access.model.decisions import Right, Verdict
from ctdbpy.nas.access.model.effects import Goal
from ctdbpy.nas.access.model.user_lists import has_name
from ctdbpy.nas.core.directories import KEPT
from ctdbpy.nas.entries import SAMBA, Share, select
from ctdbpy.nas.grants.messages import goals_of
from ctdbpy.nas.kinds.share import identities, lists
from ctdbpy.nas.kinds.share.planning import needs_grant
from ctdbpy.nas.subject import FIND_GUEST
from ctdbpy.servers.facts.domain_accounts import KnownAccounts
from ctdbpy.servers.storage.acls import Access

_NOT_MAPPED: Final = "Windows sends a name even as a guest, so set 'map to guest = bad user' in [global]"


@dataclass(slots=True)
class ShareChange:
    """One command's change of a share. Its methods raise ClientError.

    Attributes:
        if_revision: See `Current.require_revision`.
        with_files: The names that enter or leave the fields `read` and `write` get a grant or a revoke.
        preview: What the model has said, once the change has run.
    """

    cluster: Cluster
    name: str
    is_dry_run: bool = False
    if_revision: int | None = None
    with_files: bool = False
    preview: Preview = field(default_factory=Preview)
    _defaults: Mapping[str, str] = field(default_factory=dict)
    _goals: list[Goal] = field(default_factory=list)
    _may_close_files: bool = False
    _guests: GrantRequest | None = None
    _are_guests_mapped: bool = True
    #: Those of the change that was planned last.
    _requests: list[GrantRequest] = field(default_factory=list)

    def set_access(
        self,
        account: str,
        access: Access | None,
        *,
        includes_closed: bool = False,
        includes_others: bool = False,
    ) -> Outcome:
        """Change the access of a user or @group. access: None revokes it."""
        require_ready(self.cluster)
        try:
            request = GrantRequest.resolve(self.cluster, self.name, account, access)
        except UnknownAccount as unknown:
            if access:
                raise
            return self._drop_unknown(account, unknown)
        request.grant = replace(
            request.grant, includes_closed=includes_closed, includes_others=includes_others
        )

        def review(planned: Outcome) -> None:
            # The planner would give an empty directory all new permissions. Only this account's may change.
            planned.steps, planned.directory_notes = {}, []
            # A name has to leave the lists even while the storage hangs, unless they limit a reader.
            is_urgent = not (self.is_dry_run or self._is_strict_reader(planned, request.grant.name))
            request.review(
                planned, self._new_share(planned), is_deep=self.is_dry_run, may_go_unchecked=is_urgent
            )
            self._announce(planned, request.check_side_effects())
            self._requests, self.preview = [request], request.preview
            if request.preview.is_shut_out:
                # The name has stayed in `read list`, in case a group admits the user.
                new = lists.without(
                    self._new_share(planned), request.grant.name, self._defaults, is_shut_out=True
                )
                if new != self._new_share(planned):
                    planned.changes |= put(identities.followed(new, KnownAccounts()))

        def edit(current: Current) -> Changes:
            share = request.find_in(self._read(current))
            return put(self._with_access(share, request.grant.name, access))

        return self._run(edit, review, skips_unchanged=True)

    def set_settings(self, update: Callable[[Current], Share], *, guest: bool | None = None) -> Outcome:
        """Give the share the value that `update` returns. guest: admit guests, or shut them out."""
        if guest is not None:
            self._resolve_guests()

        def edit(current: Current) -> Changes:
            old, new = self._read(current), update(current)
            self._goals = _goals_of_settings(old, new, current)
            self._may_close_files = _may_close_files(old, new, current)
            return put(new if guest is None else self._with_guests(new, are_admitted=guest))

        return self._run(edit, self._review_settings)

    def add(self, create: Callable[[Current], Share], *, guest: bool) -> Outcome:
        """Add the share that `create` returns."""
        if guest:
            require_ready(self.cluster)
            self._resolve_guests()

        def edit(current: Current) -> Changes:
            self._defaults = current.defaults
            return put(self._with_guests(create(current), are_admitted=True) if guest else create(current))

        outcome = change(self.cluster, edit, scripts=[SAMBA], with_shares=True, review=self._review_settings)
        outcome.require_success(f"cannot add {self.name!r}")
        self._finish(outcome)
        return outcome

    # -- the lists -------------------------------------------------------------------------------

    def _read(self, current: Current) -> Share:
        share = current.managed_share(self.name)
        current.require_revision(share, self.if_revision)
        self._defaults = current.defaults
        return share

    def _drop_unknown(self, name: str, unknown: UnknownAccount) -> Outcome:
        """A name that was deleted from its domain can still be taken out of the lists."""

        def edit(current: Current) -> Changes:
            old = self._read(current)
            if not lists.of(old, current.defaults).grants(name):
                raise unknown
            if not unknown.is_certain and has_name(lists.strict_readers(old, current.defaults), name):
                raise ClientError(
                    f"cannot take the reader '{name}' out of {old}: the domain does not answer, so it is not "
                    "known whether a group would let the user write"
                )
            return put(lists.without(old, name, current.defaults))

        def review(planned: Outcome) -> None:
            planned.steps, planned.directory_notes = {}, []
            if self.is_dry_run:
                self.preview = preview(self.cluster, planned)

        outcome = self._run(edit, review)
        outcome.warnings.append(f"the permissions of the files stay as they are: {unknown}")
        return outcome

    def _resolve_guests(self) -> None:
        name, self._are_guests_mapped = run_here(self.cluster, FIND_GUEST)
        self._guests = GrantRequest.resolve(self.cluster, self.name, name, Access.MODIFY)
        self._guests.is_for_guests = True

    def _with_guests(self, share: Share, *, are_admitted: bool) -> Share:
        assert self._guests is not None
        access = None
        if are_admitted:
            access = Access.READ if share.read_only else Access.MODIFY
        self._guests.grant = replace(self._guests.grant, access=access)
        share = self._with_access(share, self._guests.grant.name, access)
        return replace(share, options=(share.options or {}) | {"guest ok": "yes" if are_admitted else "no"})

    def _with_access(self, share: Share, name: str, access: Access | None) -> Share:
        """The share with the lists for a grant. Its files follow after the commit."""
        if share.homes:
            raise InvalidArgument(f"cannot change the permissions of {share}: each home belongs to its user")
        if access is None:
            return lists.without(share, name, self._defaults)
        return lists.with_grant(share, name, self._defaults, may_write=access != Access.READ)

    def _new_share(self, planned: Outcome) -> Share:
        changed = select(Share, planned.changes).get(Share.key_for(self.name))
        return changed or Current(planned.before).managed_share(self.name)

    def _is_strict_reader(self, planned: Outcome, name: str) -> bool:
        old = planned.before.get(Share, self.name)
        return old is not None and has_name(lists.strict_readers(old, self._defaults), name)

    # -- before the commit -----------------------------------------------------------------------

    def _review_settings(self, planned: Outcome) -> None:
        old, new = planned.before.get(Share, self.name), self._new_share(planned)
        is_deep = self.is_dry_run or self._may_close_files
        self._requests, self.preview = [], Preview()
        if old is not None:
            self._check_lists(planned, old, is_deep=is_deep and self._guests is None)
        by_lists = self.preview.report.effects
        if self._guests is not None:
            self._guests.review(
                planned, new, goals=self._goals, is_deep=is_deep, may_go_unchecked=not self.is_dry_run
            )
            self._announce(planned, self._guests.check_side_effects())
            self._requests, self.preview = [self._guests], self._guests.preview
        if not (self.with_files and any(each.startswith(KEPT) for each in planned.directory_notes)):
            return
        wanted = _changed_names(old, new)
        if self._guests is not None:
            wanted.pop(self._guests.grant.name, None)
        for name, access in wanted.items():
            try:
                request = GrantRequest.resolve(self.cluster, self.name, name, access)
            except UnknownAccount as unknown:
                planned.warnings.append(f"the permissions of the files stay as they are: {unknown}")
                continue
            request.review(planned, new)
            self._announce(planned, request.check_side_effects(by_lists))
            self._requests.append(request)

    def _check_lists(self, planned: Outcome, old: Share, *, is_deep: bool) -> None:
        """Check new settings, mostly at the top. A failure does not stop them: they may be its repair."""
        new = lists.of(self._new_share(planned), self._defaults)
        dropped = [
            name
            for name in lists.strict_readers(old, self._defaults)
            if not has_name((*new.readers, *self._new_share(planned).write), name)
        ]
        if not (self._goals or is_deep or dropped or self.with_files):
            return
        try:
            self.preview = preview(self.cluster, planned, goals=self._goals, is_deep=is_deep, revoked=dropped)
        except ClientError as error:
            if self.is_dry_run or dropped:
                raise
            planned.warnings.append(f"its effect on access was not checked: {error}")
        for obstacle in self.preview.obstacles:
            raise InvalidArgument(f"cannot change {old}, nothing was changed: {obstacle}")

    def _announce(self, planned: Outcome, warning: str) -> None:
        if warning and (self.is_dry_run or self.cluster.announce is None):
            planned.warnings.append(warning)
        elif warning and self.cluster.announce is not None:
            self.cluster.announce(warning)

    # -- the commit, and the files ---------------------------------------------------------------

    def _run(
        self,
        edit: Callable[[Current], Changes],
        review: Callable[[Outcome], None],
        *,
        skips_unchanged: bool = False,
    ) -> Outcome:
        outcome = change(
            self.cluster,
            edit,
            with_shares=True,
            keep=[Share.key_for(self.name)],
            is_dry_run=self.is_dry_run,
            skips_unchanged=skips_unchanged,
            review=review,
        )
        old = Current(outcome.before).managed_share(self.name)
        if any(each.grant.access is None or each.preview.is_lowering for each in self._requests):
            outcome.require_success(
                f"{old.name!r} keeps its settings, and only loses permissions on its files"
            )
        outcome.require_success(f"cannot change {old.name!r}, it keeps its settings")
        self._finish(outcome)
        return outcome

    def _finish(self, outcome: Outcome) -> None:
        """Wait for the walks, and add the warnings."""
        new = self._new_share(outcome)
        if self._requests:
            unneeded = needs_grant(new, [each.grant.name for each in self._requests if each.grant.access])
            outcome.warnings = [each for each in outcome.warnings if each != unneeded]
        if self.with_files and self._requests:
            outcome.directory_notes = [each for each in outcome.directory_notes if each != KEPT]
        if self._may_close_files and not self.is_dry_run:
            disconnect_losers(self.cluster, self.preview, outcome)
        if not self._requests:
            outcome.warnings += self.preview.warnings
        for request in self._requests:
            if not self.is_dry_run:
                note = request.finish(outcome)
                outcome.notes.append(f"for '{request.grant.name}', {note}" if self.with_files else note)
            outcome.warnings += request.preview.warnings
        for twin in dict.fromkeys(name for each in self._requests for name in each.preview.twins):
            outcome.notes.append(f"its files are also shared as {twin!r}")
        if self._guests and self._guests.grant.access and not self._are_guests_mapped:
            outcome.warnings.append(_NOT_MAPPED)


def _changed_names(old: Share | None, new: Share) -> dict[str, Access | None]:
    """What a change of the fields `read` and `write` means for the files. Revokes come first."""
    wanted: dict[str, Access | None] = {}
    for name in sorted(old.grantees if old else ()):
        if not has_name(new.valid_users, name):
            wanted[name] = None
    for name in new.read:
        if not has_name(new.write, name) and (old is None or name not in old.read or name in old.write):
            wanted[name] = Access.READ
    for name in sorted(new.added("write", old)):
        wanted[name] = Access.READ if new.read_only else Access.MODIFY
    return wanted


def _goals_of_settings(old: Share, new: Share, current: Current) -> list[Goal]:
    """What an administrator expects of new names in a share's fields, and of making it read-only."""
    goals = [Goal(name, Right.READ, Verdict.YES) for name in sorted(new.added("allow", old))]
    for name in sorted(new.added("read", old)):
        goals += goals_of(name, Access.READ)
    for name in sorted(new.added("write", old)):
        goals += goals_of(name, Access.MODIFY)
    before, after = lists.of(old, current.defaults), lists.of(new, current.defaults)
    if after.has_no_writers and not before.has_no_writers:
        goals.append(Goal("", Right.WRITE, Verdict.NO))
    return goals


def _may_close_files(old: Share, new: Share, current: Current) -> bool:
    """Whether only the files can tell who loses by new settings. A group may have less than the others."""
    before, after = ({**current.defaults, **(each.options or {})} for each in (old, new))
    return any(after.get(name) and after[name] != before.get(name) for name in ("veto files", "force group"))
