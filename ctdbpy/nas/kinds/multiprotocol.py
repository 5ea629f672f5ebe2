# SPDX-License-Identifier: GPL-3.0-or-later
"""The rules for files that both a share and an export serve. They have no entries of their own."""

from __future__ import annotations

from collections.abc import Iterator

from ctdbpy.nas.core.kind import Conflict, Kind
from ctdbpy.nas.core.observation import Observation
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import NFS, Changes
from ctdbpy.nas.kinds import acl_leaks
from ctdbpy.nas.kinds.export.model import GLUSTER, Export
from ctdbpy.nas.kinds.share.handles import Continuous
from ctdbpy.nas.kinds.share.model import Share
from ctdbpy.servers.facts.directories import at_and_above, overlaps
from ctdbpy.servers.storage import snapshot_schedule


class Multiprotocol(Kind):
    """Refuses what would hide the locks or ACLs of one protocol from the other, and explains the rest."""

    SCOPE = NFS

    def observe(self, observation: Observation) -> None:
        acl_leaks.observe(observation)

    def plan(self, plan: Plan) -> None:
        """Say what holds between SMB and NFS, for the first new entry that both will serve."""
        acl_leaks.require_none(plan)
        new = {}
        for share in plan.wanted(Share).values():
            if plan.has_new_path(share) and not share.client:
                new[share.name] = share.path
        served = {}
        for name in plan.facts.configuration.sections:
            found = plan.facts.configuration.directory_of(name)
            if found:
                served[name] = found.directory

        for export in (*plan.document.values(Export), *plan.wanted(Export).values()):
            shares = served | new if plan.has_new_path(export) else new
            for name, path in shares.items():
                if overlaps(export.path, path):
                    is_managed = name in new or plan.document.get(Share, name) is not None
                    _note_locks(plan, export, name, is_managed=is_managed)
                    return

    def conflicts(self, document: DesiredState, removed: Changes) -> Iterator[Conflict]:
        """Find exports beside shares that take no POSIX locks, or that keep fewer snapshots.

        There may be thousands of each, so each path looks up its parents, and no pairs are compared.
        """
        exports = {each.path: each for each in document.values(Export)}
        without_locks = {}
        for share in document.values(Share):
            # The module fruit turns `posix locking` off for Time Machine.
            if not share.client and (share.time_machine or document.is_on(Continuous(share.name))):
                without_locks[share.path] = share
            if share.path in exports:
                yield from _snapshot_conflicts(share, exports[share.path])
        for path in (*exports, *without_locks):
            for above in at_and_above(path):
                for exported, shared in ((path, above), (above, path)):
                    if exported in exports and shared in without_locks:
                        yield from _lock_conflicts(without_locks[shared], exports[exported])


def _lock_conflicts(share: Share, export: Export) -> Iterator[Conflict]:
    """Blame all three entries, because a change of any of them can bring the conflict about."""
    what = "for Time Machine" if share.time_machine else "continuously available"
    text = (
        f"cannot have {export} beside {share}, which is {what}: NFS and SMB clients could lock the same range"
    )
    for key in (export.key, share.key, Continuous.key_for(share.name)):
        yield key, text


def _snapshot_conflicts(share: Share, export: Export) -> Iterator[Conflict]:
    """Releases 0.4 and 0.5 refuse a document with such a pair."""
    if share.snapshots and not snapshot_schedule.includes(share.snapshots, export.snapshots):
        text = f"cannot keep more snapshots for {export} than for {share}: they have the same ones"
        yield share.key, text
        yield export.key, text


def _note_locks(plan: Plan, export: Export, share: str, *, is_managed: bool) -> None:
    """Tell the administrator which locks hold between the clients of the two."""
    both = f"the share {share!r} and {export} have files in common"
    if export.fsal_name == GLUSTER:
        plan.warn(f"{both}, but on GlusterFS, NFS clients can get locks that SMB clients hold")
        return
    caching = "SMB clients cache data and locks unless the share has 'oplocks = no'"
    if is_managed:
        caching = (
            "the share gets 'oplocks = no' if either is writable, so that SMB clients cache no data or locks"
        )
    plan.note(
        f"{both}: byte-range locks hold between SMB and NFS, but SMB's share modes and Deny entries "
        f"do not bind NFS clients; {caching}; SMB clients may get no notification of changes by NFS"
    )
