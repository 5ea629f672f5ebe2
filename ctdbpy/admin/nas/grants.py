# SPDX-License-Identifier: GPL-3.0-or-later
"""Gives a user or a group access to a share, or takes it: first in the share's lists, then in its files."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from ctdbpy.admin.nas import actions
from ctdbpy.admin.nas.change import Changes, Current, Outcome, change, put, require_ready, run_here
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.services.access.tree_permissions import NAMED_MAX, Result
from ctdbpy.services.nas.entries import Share
from ctdbpy.services.nas.kinds.share import lists
from ctdbpy.services.nas.kinds.share.planning import needs_grant
from ctdbpy.services.storage.acls import Access


def set_access(
    cluster: Cluster, share: str, name: str, access: Access | None, options: dict[str, str] | None = None
) -> Outcome:
    """Change the access of a user or @group. Raises ClientError.

    access: None revokes it. options: are set together with the lists.
    """
    require_ready(cluster)
    # A name that was deleted from its domain can still be taken out of the lists.
    why_unknown = run_here(cluster, actions.CHECK_GRANTEE, name=name)

    def edit(current: Current) -> Changes:
        old = current.managed_share(share)
        if old.homes:
            raise InvalidArgument(f"cannot change the permissions of {old}: each home belongs to its user")
        if why_unknown and (access or not lists.names(old, name)):
            raise InvalidArgument(why_unknown)
        if access:
            new = lists.with_grant(old, name, may_write=access != Access.READ)
        else:
            new = lists.without(old, name)
        return put(replace(new, options=(new.options or {}) | options) if options else new)

    outcome = change(cluster, edit, with_shares=True, keep=[Share.key_for(share)])
    old = Current(outcome.before).managed_share(share)
    outcome.require_success(f"cannot change {old}")
    outcome.directory_notes = []
    outcome.warnings = [each for each in outcome.warnings if each != needs_grant(old, [name])]
    if not why_unknown:
        _pass_down(cluster, old, name, access, outcome)
    if not (access or options or (old.valid_users and lists.names(old, name))):
        how = "may admit it through a group" if old.valid_users else "admits all users"
        outcome.warnings.append(f"'{name}' may still have access, because {old} {how}")
    return outcome


def describe_reach(cluster: Cluster, share: str) -> list[str]:
    """A note that says who can reach a share now. There is none if the node cannot tell."""
    try:
        return [run_here(cluster, actions.DESCRIBE_REACH, share=share)]
    except ClientError:
        return []


def set_guest_access(cluster: Cluster, share: Share, *, is_on: bool) -> Outcome:
    """Guests may write unless the share is read-only. Raises ClientError."""
    name, is_mapped = run_here(cluster, actions.FIND_GUEST)
    access = (Access.READ if share.read_only else Access.MODIFY) if is_on else None
    outcome = set_access(cluster, share.name, name, access, {"guest ok": "yes" if is_on else "no"})
    if is_on and not is_mapped:
        outcome.warnings.append(
            "Windows sends a name even as a guest, so set 'map to guest = bad user' in [global]"
        )
    return outcome


def _pass_down(cluster: Cluster, share: Share, name: str, access: Access | None, outcome: Outcome) -> None:
    counts: Counter[str] = Counter()
    examples: dict[str, str] = {}
    kept: dict[str, list[str]] = {}
    unfinished, after = f"the lists of {share} are changed, but not all its files", None
    try:
        while after is not None or not counts:
            cluster.progress(f"all files have their permissions ({counts.total():,} so far)")
            batch = run_here(
                cluster, actions.PASS_DOWN, share=share.name, name=name, access=access, after=after
            )
            counts.update(batch["counts"])
            examples, after = batch["examples"] | examples, batch["after"]
            for reason, paths in batch.get("kept", {}).items():  # A daemon of 0.4 names none.
                kept[reason] = [*kept.get(reason, ()), *paths][:NAMED_MAX]
    except (ClientError, KeyboardInterrupt) as error:
        raise ClientError(f"{unfinished}; repeat this command: {str(error) or 'interrupted'}") from None
    if count := counts[Result.FAILED]:
        raise ClientError(f"{unfinished}: {count:,} failed, first {examples[Result.FAILED]}")
    if count := counts[Result.KEPT]:
        outcome.warnings.append(_describe_kept(count, kept))
    outcome.notes.append(f"changed {counts[Result.CHANGED]:,} of {counts.total():,} files and directories")


def _describe_kept(count: int, kept: dict[str, list[str]]) -> str:
    parts = [f"left alone, because {reason}: {', '.join(paths)}" for reason, paths in kept.items()]
    if unnamed := count - sum(map(len, kept.values())):
        parts.append(f"{unnamed:,} more are left alone")
    return "; ".join(parts)
