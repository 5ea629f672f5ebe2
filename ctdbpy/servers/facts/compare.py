# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares the facts of nodes. The health checks, `node add` and the plan of a change all decide by this.

A mount point or a user that only one side knows is no difference: the other may not have observed it yet.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import combinations
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.policy import comparison
from ctdbpy.servers.facts.file_ids import FileIds
from ctdbpy.servers.facts.locations import join_path, split_path
from ctdbpy.servers.facts.published import (
    DOMAIN_USERS,
    LOCAL,
    NO_ACCOUNT,
    Claim,
    ExportFacts,
    MountFacts,
    MountSource,
    SambaFacts,
)

#: With these clients, a node at another site reaches any file system.
_GATEWAYS: Final = ("fuse.ctdbpy-cache", "nfs", "nfs4", "autofs")


# -- file ids ----------------------------------------------------------------------------------


def have_same_ids(one: Mapping[str, object], other: Mapping[str, object]) -> bool:
    """Whether two nodes give the files of a file system the same ids. Each side has its ids by algorithm.

    One node may use a further algorithm, for a share that the other has not loaded yet.
    """
    common = one.keys() & other.keys()
    return bool(common) and all(one[algorithm] == other[algorithm] for algorithm in common)


def agree_on(algorithm: str, nodes: Iterable[Mapping[str, object]]) -> bool:
    """Whether these nodes would have the same ids for a file system if they all used this algorithm."""
    chosen = [{algorithm: ids.get(algorithm)} for ids in nodes]
    return all(have_same_ids(one, other) for one, other in combinations(chosen, 2))


def differing_mounts(one: FileIds, other: FileIds) -> list[str]:
    """The mount points on which two nodes would not see each other's locks, in order."""
    common = sorted(one.keys() & other.keys())
    return [at for at in common if not have_same_ids(one[at], other[at])]


def rival_claims(own: Claim, claims: Iterable[Claim]) -> list[Claim]:
    """The claims of other nodes beside which this node must not serve."""
    return [each for each in claims if each.pnn != own.pnn and differing_mounts(each.ids, own.ids)]


def with_claim(claims: Sequence[Claim], own: Claim, members: Collection[int]) -> list[Claim]:
    """The claims with this one if it fits those of the members, or else with none of its node.

    A node that is away loses a claim that no longer fits, so that it cannot displace those that serve.
    """
    others = [each for each in claims if each.pnn != own.pnn]
    rivals = rival_claims(own, others)
    if not own.ids or any(each.pnn in members for each in rivals):
        return others
    fitting = [each for each in others if each not in rivals]
    return sorted([*fitting, own], key=lambda each: each.pnn)


def describe_rival(own: Claim, rival: Claim) -> Condition:
    """Name the first mount point on which two claims differ."""
    at = differing_mounts(own.ids, rival.ids)[0]
    here = map(" ".join, own.ids[at].items())
    there = map(" ".join, rival.ids[at].items())
    return codes.FILE_IDS_DIFFER(mount_point=at, here=here, peer=rival.pnn, there=there)


# -- smb.conf and accounts ---------------------------------------------------------------------


def samba_differences(own: SambaFacts, other: SambaFacts) -> Iterator[Condition]:
    """How a node's Samba differs from another: the first such share, and the first such user."""
    for name in sorted(own.shares.keys() | other.shares.keys()):
        if own.shares.get(name) != other.shares.get(name):
            yield codes.SHARES_DIFFER(share=name, how=_describe_share(name, own, other))
            break
    users = differing_users(own.users, other.users)
    if users:
        yield _describe_user(users[0], own, other)


def differing_users(one: Mapping[str, str], other: Mapping[str, str]) -> list[str]:
    """The users who have other ids on one node than on the other, in order."""
    return sorted(name for name in one.keys() & other.keys() if one[name] != other[name])


def find_lacking_account(own: SambaFacts, healthy: Iterable[SambaFacts]) -> Condition | None:
    """An account that a node lacks, if one of these nodes has it, and all of the node's other accounts."""
    for other in healthy:
        differing = differing_users(own.users, other.users)
        here = {name: own.users[name] != NO_ACCOUNT for name in differing}
        there = {name: other.users[name] != NO_ACCOUNT for name in differing}
        if comparison.is_better(there, here):
            return _describe_user(comparison.advantages(there, here)[0], own, other)
    return None


def _describe_share(name: str, own: SambaFacts, other: SambaFacts) -> str:
    for node in (own, other):
        if name not in node.shares:
            return f"is missing on node {node.pnn}"
    parameter, _value = min(own.shares[name].items() ^ other.shares[name].items())
    return f"has another {parameter!r} on node {own.pnn} than on node {other.pnn}"


def _describe_user(name: str, own: SambaFacts, other: SambaFacts) -> Condition:
    here, there = own.users[name], other.users[name]
    if name == DOMAIN_USERS:
        return codes.DOMAIN_USERS_DIFFER(here=here, peer=other.pnn, there=there)
    return codes.USERS_DIFFER(user=name, here=here, peer=other.pnn, there=there)


# -- mounts ------------------------------------------------------------------------------------


def location_differences(
    directories: Iterable[str], own: MountFacts, nodes: Sequence[MountFacts]
) -> list[Condition]:
    """One condition for each of a node's mounts on which one of these directories is another one.

    The reference for a directory is the first of `nodes` that has it mounted.
    """
    by_mount: dict[str, Condition] = {}
    for path in sorted(directories):
        mount_point, here = _locate(path, own)
        if here is None or mount_point in by_mount:
            continue
        for node in nodes:
            _, there = _locate(path, node)
            # A node does not publish its local disks, so it is no reference for them.
            if there is None or (node.pnn == own.pnn and here.client == LOCAL):
                continue
            if _is_elsewhere(here, there):
                by_mount[mount_point] = codes.LOCATION_DIFFERS(
                    path=path, here=str(here), peer=node.pnn, there=str(there)
                )
            break
    return list(by_mount.values())


def _locate(path: str, node: MountFacts) -> tuple[str, MountSource | None]:
    """The innermost mount point above a directory, and where the directory itself lies."""
    names = split_path(path)
    for depth in range(len(names), -1, -1):
        mount_point = "/" + "/".join(names[:depth])
        source = node.mounts.get(mount_point)
        if source is None:
            continue
        if source.path:
            source = source._replace(path=join_path(source.path, "/".join(names[depth:])))
        return mount_point, source
    return "", None


def _is_elsewhere(here: MountSource, there: MountSource) -> bool:
    if here.client in _GATEWAYS or there.client in _GATEWAYS:
        return False
    return any(ours and theirs and ours != theirs for ours, theirs in zip(here, there, strict=True))


# -- exports -----------------------------------------------------------------------------------


def export_id_differences(own: ExportFacts, nodes: Sequence[ExportFacts]) -> list[Condition]:
    """One condition for each export whose ids differ from those on the first of `nodes` that has it."""
    found = []
    for path, here in sorted(own.ids.items()):
        reference = next((each for each in nodes if path in each.ids), own)
        if (there := reference.ids[path]) != here:
            found.append(codes.NFS_EXPORT_IDS_DIFFER(path=path, here=here, peer=reference.pnn, there=there))
    return found
