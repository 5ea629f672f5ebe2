# SPDX-License-Identifier: GPL-3.0-or-later
"""What a node tells the plan about its Samba, and which shares hide their locks from each other."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NotRequired, TypedDict

from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.servers.facts.directories import at_and_above
from ctdbpy.servers.facts.locations import DirectLocation, Location

#: From this release on, vfs_ceph_new looks up the name "/". That ends the MDS of Ceph 18.2.7.
CRASHING_SAMBA: Final = (4, 25)


class SambaState(TypedDict):
    """A node's Samba.

    was_standalone: `configure_node` has turned clustering on. has_local_users: clustering would hide them.
    default_group: owns a new directory unless the administrator chooses.
    """

    is_clustered: bool
    was_standalone: bool
    has_registry_shares: bool
    has_registry_globals: bool
    has_local_users: bool
    has_fileid_module: bool
    is_member: bool
    is_enabled: bool
    is_running: bool
    netbios_name: str
    default_group: str
    sections: list[str]
    #: smb.conf has lines of `configure_node`.
    has_block: bool
    #: The VFS modules that are installed.
    modules: list[str]
    #: See `smb.setup.own_state`.
    own_state: NotRequired[list[str]]
    runs_winbind: NotRequired[bool]
    #: Why it cannot become clustered, or "".
    obstacle: NotRequired[str]


def find_twins(
    direct: Mapping[str, DirectLocation], mounted: Mapping[str, Iterable[Location]]
) -> Iterator[tuple[str, str]]:
    """The names of a share on CephFS without a mount, and of one with some of its files on a mount."""
    if not direct:
        return
    # There may be thousands of shares, so they are looked up by path.
    at: dict[str, list[tuple[str, Location]]] = {}
    below: dict[str, list[tuple[str, Location]]] = {}
    for name, places in mounted.items():
        for place in places:
            path, *parents = at_and_above(place.path)
            at.setdefault(path, []).append((name, place))
            for parent in parents:
                below.setdefault(parent, []).append((name, place))
    for name, location in direct.items():
        paths = list(at_and_above(location.path))
        near = list(below.get(paths[0], ()))
        for path in paths:
            near += at.get(path, ())
        for other, place in near:
            if location.kind == CEPHFS and other != name and location.overlaps(place):
                yield name, other


def find_colliding(direct: Mapping[str, DirectLocation]) -> tuple[str, str] | None:
    """Two shares in different file systems of Ceph. Those have the same inode numbers."""
    first = {e.name: name for name, e in reversed(list(direct.items())) if e.kind == CEPHFS and e.name}
    names = sorted(first.values())
    return (names[0], names[1]) if len(names) > 1 else None
