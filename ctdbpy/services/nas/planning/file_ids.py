# SPDX-License-Identifier: GPL-3.0-or-later
"""Plans how smbd identifies the files of a share: alike on all nodes, and in all shares that have them."""

from __future__ import annotations

import os

from ctdbpy.errors import ServiceError
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.entries import Share
from ctdbpy.services.nas.planning.plan import Plan, blaming
from ctdbpy.services.nas.planning.served import ServedDirectories
from ctdbpy.services.smb.file_ids import ALGORITHMS, PARAMETER
from ctdbpy.services.smb.smb_conf import FILEID


def choose(plan: Plan, share: Share, served: ServedDirectories) -> dict[str, str] | None:
    """The parameters of `fileid` for a new directory. None: its device number does. Raises ServiceError."""
    default = _for_file_system(plan, share)
    if (name := served.overlapping(share.path)) is not None:
        options = plan.facts.configuration.sections[name]
        own = {key: value for key, value in options.items() if key.startswith(f"{FILEID}:")}
        return own if served.has_module(name, FILEID) else None
    return {} if served.has_module("global", FILEID) else default


def require_changeable(plan: Plan) -> None:
    """Raise Refused unless the shares that get another algorithm keep their locks with it."""
    facts, found = plan.facts, plan.facts.file_systems
    changed = {key: e for key, e in plan.wanted(Share).items() if e.has_other_file_ids(plan.document.find(e))}
    if not changed:
        return
    names = {each.identity for each in changed.values()}
    staying = {
        use: kept
        for use, users in found.shares.items()
        if (kept := [e for e in users if entries.canonical(e) not in names])
    }
    others = {
        each: ServedDirectories(
            facts.configuration, [n for use in staying if use[1] != each for n in staying[use]]
        )
        for each in ALGORITHMS
    }
    used = set(staying)
    for key, share in changed.items():
        mount, algorithm = facts.directories[share.path].mount, (share.fileid or {})[PARAMETER]
        twins = (
            staying[at, each][0] for at, each in staying if each != algorithm and (mount, at) in found.twins
        )
        if (
            len({each["file_ids"][share.path][algorithm] for each in facts.nodes.values() if each["samba"]})
            > 1
        ):
            reason = "that differs between the nodes"
        elif other := others[algorithm].overlapping(share.path) or next(twins, None):
            reason = f"the share {other!r} would have some of its files with other ids"
        elif other := _colliding(plan, used, mount, algorithm):
            reason = f"'{other}' has the same; give the path of one file system"
        else:
            used.add((mount, algorithm))
            continue
        with blaming(key):
            raise ServiceError(
                f"cannot identify the files of {share} by the {algorithm} of '{mount}': {reason}"
            )


def _for_file_system(plan: Plan, share: Share) -> dict[str, str] | None:
    facts, mount = plan.facts, plan.facts.directories[share.path].mount
    views = list(facts.views[entries.key_of(share), share.path].values())
    has_module = all(each["has_fileid_module"] for each in facts.sambas)
    if possible := [
        each for each in ALGORITHMS if has_module and len({view.get(each) for view in views}) == 1
    ]:
        used = {*facts.file_systems.shares, *plan.algorithms}
        # A file system keeps its algorithm, because a later share may have the files of two earlier ones.
        own = {each for at, each in used if at == mount or (mount, at) in facts.file_systems.twins}
        algorithm = min(
            possible, key=lambda each: (each not in own, bool(_colliding(plan, used, mount, each)))
        )
        if other := _colliding(plan, used, mount, algorithm):
            plan.warn(
                f"'{mount}' and '{other}' have the same file ids: see 'ctdbctl explain file_ids_collide'"
            )
        plan.algorithms.add((mount, algorithm))
        return {PARAMETER: algorithm}
    # Without a block device, the kernel picks a number at each mount. Equal numbers are then a coincidence.
    if len({view["device"] for view in views}) == 1 and os.major(views[0]["device"]):
        return None
    repair = "mount it from the same source" if has_module else "install samba-vfs-modules"
    raise ServiceError(
        f"cannot share {share.path!r}: its device number can differ between the nodes, "
        f"so they would not see each other's locks; {repair} on all nodes"
    )


def _colliding(plan: Plan, used: set[tuple[str, str]], mount: str, algorithm: str) -> str:
    """Another file system whose files have the ids that this algorithm would give, or ""."""
    pairs = plan.facts.file_systems.colliding
    return min((at for at, each in used if each == algorithm and (each, mount, at) in pairs), default="")
