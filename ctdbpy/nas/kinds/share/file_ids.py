# SPDX-License-Identifier: GPL-3.0-or-later
"""Plans how smbd identifies the files of a share: alike on all nodes, and in all shares that have them.

Samba keeps share modes and locks by a file's device and inode number. The device number of a cluster file
system can differ between nodes, so the module fileid replaces it by a number that one of `ALGORITHMS` derives
from the mount. Two ids for one file would hide its locks. One id for two files would block their clients.
"""

from __future__ import annotations

from ctdbpy.errors import ServiceError
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.refusal import blaming
from ctdbpy.nas.kinds.share.model import Share, canonical
from ctdbpy.nas.kinds.share.served import ServedDirectories
from ctdbpy.servers.facts import compare
from ctdbpy.servers.facts.file_ids import ALGORITHMS, DEVICE, PARAMETER, FileSystems, is_block_device
from ctdbpy.servers.smb.smb_conf import FILEID


def choose(plan: Plan, share: Share, served: ServedDirectories) -> dict[str, str] | None:
    """The parameters of `fileid` for a new directory. None: its device number does. Raises ServiceError."""
    default = _for_file_system(plan, share)
    neighbour = served.overlapping(share.path)
    if neighbour is None:
        return {} if served.has_module("global", FILEID) else default
    # The files keep the ids by which the clients of that share lock them.
    if not served.has_module(neighbour, FILEID):
        return None
    section = plan.facts.configuration.sections[neighbour]
    return {name: text for name, text in section.items() if name.startswith(f"{FILEID}:")}


def require_changeable(plan: Plan) -> None:
    """Raise Refused unless the shares that get another algorithm keep their locks with it."""
    facts, found = plan.facts, plan.facts.file_systems
    changed = {key: e for key, e in plan.wanted(Share).items() if e.has_other_file_ids(plan.document.find(e))}
    if not changed:
        return
    staying = _unchanged_shares(found, {each.identity for each in changed.values()})
    others = {each: _with_other_algorithm(plan, staying, each) for each in ALGORITHMS}
    used = set(staying)
    for key, share in changed.items():
        mount = facts.directories[share.path].mount
        algorithm = (share.fileid or {}).get(PARAMETER)
        if algorithm not in ALGORITHMS:
            # This command has read the document before the share had its file ids.
            with blaming(key):
                raise ServiceError(f"cannot use {share}: another command has just added or changed it")
        nodes = [each["file_ids"][share.path] for each in facts.nodes.values() if each["samba"]]
        overlapping = others[algorithm].overlapping(share.path) or _on_twin(found, staying, mount, algorithm)
        colliding = _colliding(plan, used, mount, algorithm)
        if not compare.agree_on(algorithm, nodes):
            reason = "that differs between the nodes"
        elif overlapping:
            reason = f"the share {overlapping!r} would have some of its files with other ids"
        elif colliding:
            reason = f"'{colliding}' has the same; give the path of one file system"
        else:
            used.add((mount, algorithm))
            continue
        with blaming(key):
            raise ServiceError(
                f"cannot identify the files of {share} by the {algorithm} of '{mount}': {reason}"
            )


def _unchanged_shares(found: FileSystems, changed: set[str]) -> dict[tuple[str, str], list[str]]:
    """`FileSystems.shares` without the shares that get another algorithm."""
    staying = {}
    for use, names in found.shares.items():
        kept = [name for name in names if canonical(name) not in changed]
        if kept:
            staying[use] = kept
    return staying


def _with_other_algorithm(
    plan: Plan, shares: dict[tuple[str, str], list[str]], algorithm: str
) -> ServedDirectories:
    """The directories of those shares that do not use this algorithm."""
    found = []
    for (_mount, used), names in shares.items():
        if used != algorithm:
            found += names
    return ServedDirectories(plan.facts.configuration, found)


def _on_twin(found: FileSystems, shares: dict[tuple[str, str], list[str]], mount: str, algorithm: str) -> str:
    """A share with another algorithm on a mount that may show the same files as this one, or ""."""
    for (other_mount, other_algorithm), names in shares.items():
        if other_algorithm != algorithm and (mount, other_mount) in found.twins:
            return names[0]
    return ""


def _for_file_system(plan: Plan, share: Share) -> dict[str, str] | None:
    """The parameters that give a file the same id on all nodes, whatever other shares have."""
    facts, mount = plan.facts, plan.facts.directories[share.path].mount
    views = list(facts.views[share.key, share.path].values())
    has_module = all(each["has_fileid_module"] for each in facts.sambas)
    possible = [each for each in ALGORITHMS if compare.agree_on(each, views)]
    if has_module and possible:
        return {PARAMETER: _choose_algorithm(plan, mount, possible)}
    # Without a block device, the kernel picks a number at each mount. Equal numbers are then a coincidence.
    if compare.agree_on(DEVICE, views) and is_block_device(views[0]["device"]):
        return None
    repair = "mount it from the same source" if has_module else "install samba-vfs-modules"
    raise ServiceError(
        f"cannot share {share.path!r}: its device number can differ between the nodes, "
        f"so they would not see each other's locks; {repair} on all nodes"
    )


def _choose_algorithm(plan: Plan, mount: str, possible: list[str]) -> str:
    """Of the algorithms on which the nodes agree, take one that keeps this file system apart from others."""
    found = plan.facts.file_systems
    used = {*found.shares, *plan.algorithms}
    # A file system keeps its algorithm, because a later share may have the files of two earlier ones.
    own = {each for at, each in used if at == mount or (mount, at) in found.twins}
    algorithm = min(possible, key=lambda each: (each not in own, bool(_colliding(plan, used, mount, each))))
    other = _colliding(plan, used, mount, algorithm)
    if other:
        plan.warn(f"'{mount}' and '{other}' have the same file ids: see 'ctdbctl explain file_ids_collide'")
    plan.algorithms.add((mount, algorithm))
    return algorithm


def _colliding(plan: Plan, used: set[tuple[str, str]], mount: str, algorithm: str) -> str:
    """Another file system whose files have the ids that this algorithm would give, or ""."""
    pairs = plan.facts.file_systems.colliding
    return min((at for at, each in used if each == algorithm and (each, mount, at) in pairs), default="")
