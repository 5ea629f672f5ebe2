# SPDX-License-Identifier: GPL-3.0-or-later
"""The rules for shares that smbd reaches without a mount. `smb.direct_shares` says why they need them."""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import ServiceError
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.refusal import blaming
from ctdbpy.nas.kinds.share.model import Share, canonical
from ctdbpy.servers.facts.locations import CEPH, CEPH_NEW, DirectLocation
from ctdbpy.servers.facts.samba import CRASHING_SAMBA, find_colliding, find_twins
from ctdbpy.wire.script_reports import format_advice

#: The newest release of Ceph whose MDS is known to crash.
_CRASHING_CEPH: Final = (18, 2, 7)


def require_separate(plan: Plan) -> None:
    """Raise Refused if the change would serve a file both through a mount and without one."""
    facts = plan.facts
    new = {each.identity: each for each in plan.wanted(Share).values() if plan.has_new_path(each)}
    if not new:
        return
    served = facts.configuration.direct_shares()
    direct = {name: each for name, each in served.items() if canonical(name) not in new}
    mounted = {name: each for name, each in facts.mounted.items() if canonical(name) not in new}
    for share in new.values():
        directory = facts.directories[share.directory]
        if isinstance(directory.location, DirectLocation):
            direct[share.name] = directory.location
        else:
            mounted[share.name] = directory.contents
    for without, through in find_twins(direct, mounted):
        module = direct[without].module
        if canonical(without) in new:
            repair = f"leave out --module {module}, and give the mount's path"
            _refuse_twin(new[canonical(without)], through, "a mount", repair)
        if canonical(through) in new:
            repair = f"give --module {module}, and the path inside CephFS"
            _refuse_twin(new[canonical(through)], without, f"vfs_{module}", repair)
    pair = find_colliding(direct)
    if pair and any(share.client for share in new.values()):
        plan.warn(format_advice(codes.DIRECT_FILE_IDS_COLLIDE(share=pair[0], other=pair[1])))


def choose_primary_group(plan: Plan, share: Share) -> str:
    """The one group that has rights on the directory of a share with vfs_ceph, or "". Raises ServiceError.

    That module tells libcephfs only a user's primary group. vfs_ceph_new tells it all.
    """
    if share.client != CEPH:
        return ""
    facts, directory = plan.facts, plan.facts.directories[share.directory]
    named = {name.lstrip("@+&") for name in share.grantees if name[0] in "@+&"}
    groups = {each.casefold(): each for each in (*named, directory.group) if each}
    if len(groups) > 1:
        raise ServiceError(
            f"cannot give rights to {' and '.join(map(repr, sorted(groups.values())))}: vfs_ceph knows only "
            "one group of each user; give one group, or use --module ceph_new or a mount"
        )
    if not (directory.permissions or share.owner or share.group or share.grantees):
        groups[""] = facts.nodes[facts.pnn]["default_groups"][share.KIND]
    group = min(groups.values(), default="")
    forced = f"; for members of {group!r}, it is that one" if group else ""
    plan.note(f"vfs_ceph gives users only the rights of their primary group{forced}")
    return group


def require_possible(plan: Plan, share: Share) -> None:
    """Raise ServiceError unless a share can have a location that is new to it."""
    facts, directory = plan.facts, plan.facts.directories[share.directory]
    if directory.mounted_path:
        raise ServiceError(
            f"cannot share {share.path!r} with vfs_{share.client}: that is a path of the mount; "
            f"give the one inside CephFS, {directory.mounted_path!r}"
        )
    if directory.exported_as:
        raise ServiceError(
            f"cannot share {share.path!r} with vfs_{share.client}: it overlaps the export "
            f"{directory.exported_as!r}, so NFS and SMB clients could lock the same range"
        )
    if share.client == CEPH_NEW and facts.samba_version >= CRASHING_SAMBA:
        if facts.ceph_version <= _CRASHING_CEPH:
            raise ServiceError(
                "cannot use the module 'ceph_new': with Samba 4.25 and later, its first client crashes the "
                "MDS of Ceph 18.2.7, and these nodes have no later Ceph; give --module ceph"
            )
        plan.warn(format_advice(codes.CEPH_NEW_CRASHES_MDS(share=share.name)))


def _refuse_twin(share: Share, other: str, way: str, repair: str) -> None:
    with blaming(share.key):
        raise ServiceError(
            f"cannot share {share.path!r}: the share {other!r} has some of its files through {way}, "
            f"so their clients would not see each other's locks; {repair}"
        )
