# SPDX-License-Identifier: GPL-3.0-or-later
"""Gives a share another name.

A removal is never rolled back. So the old name goes in a second commit, once all nodes serve the new one.
"""

from __future__ import annotations

from dataclasses import replace

from ctdbpy.admin.nas import walks
from ctdbpy.admin.nas.change import Changes, Current, Outcome, change, drop, put, run_here
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.nas.entries import Continuous, Share
from ctdbpy.nas.kinds.share.model import HOMES, canonical, check_share_name
from ctdbpy.nas.subject import COPY_SHARE_PERMISSIONS


def rename(cluster: Cluster, old_name: str, new_name: str, if_revision: int | None) -> Outcome:
    """Raises ClientError."""
    check_share_name(new_name)
    if canonical(new_name) == canonical(old_name):
        raise InvalidArgument(
            f"cannot rename {old_name!r}: to Samba, {new_name!r} is the same name; rename it to a third one "
            "first"
        )
    outcome = _add_copy(cluster, old_name, new_name, if_revision)
    outcome.require_success(f"cannot rename {old_name!r}")
    old = Current(outcome.before).managed_share(old_name)

    def add_handles(current: Current) -> Changes:
        continuous = current.document.get(Continuous, old_name)
        return put(replace(continuous, share=new_name)) if continuous and continuous.is_on else {}

    def remove_old(current: Current) -> Changes:
        if current.managed_share(old_name) != old:
            raise ClientError(
                f"{old} was changed meanwhile, so it stays beside {new_name!r}; remove one of them"
            )
        return drop(old, *filter(None, [current.document.get(Continuous, old_name)]))

    handles = change(cluster, add_handles, with_shares=True)
    handles.require_success(f"{old} stays beside {new_name!r}, which cannot get its handles")
    outcome.warnings += handles.warnings + change(cluster, remove_old, with_shares=True).warnings
    return outcome


def _add_copy(cluster: Cluster, old_name: str, new_name: str, if_revision: int | None) -> Outcome:
    def edit(current: Current) -> Changes:
        old = current.managed_share(old_name)
        current.require_revision(old, if_revision)
        walks.require_finished(cluster, old.name)
        new = _renamed(old, new_name)
        if current.document.find(new) not in (None, new) or current.is_made_by_hand(new_name):
            raise InvalidArgument(f"cannot rename {old}: a share with the name {new_name!r} exists")
        return put(new)

    def review(planned: Outcome) -> None:
        # The planner takes it for a new share, and would choose its file ids and its permissions again.
        old = Current(planned.before).managed_share(old_name)
        planned.changes = put(_renamed(old, new_name))
        planned.steps, planned.directory_notes = {}, []
        planned.warnings = [each for each in planned.warnings if "share grant" not in each]
        run_here(cluster, COPY_SHARE_PERMISSIONS, source=old.name, target=new_name)

    keep = [Share.key_for(old_name)]
    return change(cluster, edit, with_shares=True, keep=keep, is_strict=False, review=review)


def _renamed(old: Share, name: str) -> Share:
    """Raises InvalidArgument if the name is a part of the share's meaning."""
    texts = [old.path, *old.allow, *(old.options or {}).values()]
    if old.identity == HOMES or any("%S" in each for each in texts):
        raise InvalidArgument(f"cannot rename {old}: its settings depend on its name")
    # It must not get the defaults of a new share, which an adopted one does not have.
    write_through = bool(old.write_through) if old.replaces_section else old.write_through
    return replace(old, name=name, replaces_section=False, acls=bool(old.acls), write_through=write_through)
