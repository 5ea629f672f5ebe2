# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the file system of a path, and whether other hosts can see it, too.

Source: proc(5), /proc/pid/mountinfo.
"""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

MOUNTS: Final = Path("/proc/self/mountinfo")
#: The kernel follows at most this many symbolic links.
LINKS_MAX: Final = 40

#: File systems that only one host can mount. All others may be shared: network and cluster file systems, most
#: FUSE file systems, and unknown ones.
_OWN: Final = frozenset(
    {
        *(
            "aufs",
            "bcachefs",
            "btrfs",
            "ecryptfs",
            "erofs",
            "exfat",
            "ext2",
            "ext3",
            "ext4",
            "f2fs",
            "iso9660",
        ),
        *("jfs", "msdos", "nilfs2", "ntfs", "ntfs3", "overlay", "ramfs", "reiserfs", "rootfs", "squashfs"),
        *("tmpfs", "udf", "vfat", "xfs", "zfs"),
        # FUSE file systems that show a disk or a directory of this host.
        *("fuseblk", "fuse.fuse-overlayfs", "fuse.mergerfs", "fuse.unionfs", "fuse.ntfs-3g"),
    }
)
#: File systems that several hosts can write to at the same time. With FUSE, "fuse." is before the name.
_OF_CLUSTERS: Final = frozenset(
    {
        *("beegfs", "ceph", "ceph-fuse", "cvfs", "gfs2", "glusterfs"),
        *("gpfs", "juicefs", "lustre", "ocfs2", "pvfs2", "wekafs"),
    }
)
_ESCAPED: Final = re.compile(r"\\([0-7]{3})")


@dataclass(frozen=True, slots=True)
class Mount:
    """A mounted file system. `root` is the directory of it that is visible at `place`."""

    place: str
    kind: str
    source: str
    root: str = "/"
    options: str = ""

    @property
    def is_own(self) -> bool:
        """True if certainly no other host can see it.

        False for a directory that is mounted from elsewhere, such as a container's volume: another container
        may have it, too.
        """
        if self.kind not in _OWN:
            return False
        is_whole = self.root == "/" or f"subvol={self.root}" in self.options.split(",")
        return is_whole or self.place == "/"

    def __str__(self) -> str:
        return f"{self.kind} '{self.source}', mounted at '{self.place}'"


def mount_of(path: str, mounts: Path = MOUNTS) -> Mount | None:
    """The file system of a path, which need not exist yet. None if it is unknown.

    Follows symbolic links. Stops at the first file system that other hosts may serve, because access to it
    could hang.
    """
    found = table(mounts)
    if not found:
        return None
    mount = found.get("/")
    here = ""
    ahead = deque(_parts(path))
    links = 0
    while ahead and (mount is None or mount.is_own):
        part = ahead.popleft()
        if part == "..":
            here = here.rpartition("/")[0]
            mount = above(here, found)
            continue
        below = f"{here}/{part}"
        if below in found:
            here, mount = below, found[below]
            continue
        try:
            target = os.readlink(below)
        except OSError:
            # Not a link, or it does not exist yet.
            here = below
            continue
        links += 1
        if links > LINKS_MAX:
            return None
        ahead.extendleft(reversed(_parts(target)))
        if target.startswith("/"):
            here, mount = "", found.get("/")
    return mount


def cluster_mounts(mounts: Path = MOUNTS) -> list[str]:
    """Directories on which a cluster file system is mounted. NFS and the like do not count."""
    found = table(mounts)
    return [place for place, mount in found.items() if mount.kind.removeprefix("fuse.") in _OF_CLUSTERS]


def mounts_of(kind: str, mounts: Path = MOUNTS) -> list[Mount]:
    """All mounted file systems of this kind."""
    return [mount for mount in table(mounts).values() if mount.kind == kind]


def table(mounts: Path = MOUNTS) -> dict[str, Mount]:
    """All visible mounts by directory; none if they are unknown."""
    try:
        return _mounts(mounts.read_text(encoding="utf-8", errors="surrogateescape"))
    except OSError:
        return {}


def at_boot(fstab: Path) -> list[str]:
    """The directories on which this file, in the format of fstab(5), mounts something at boot."""
    try:
        lines = fstab.read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    except OSError:
        return []
    rows = (line.split() for line in lines if not line.lstrip().startswith("#"))
    return [
        _plain(row[1])
        for row in rows
        if len(row) > 2 and row[1].startswith("/") and "noauto" not in "".join(row[3:4]).split(",")
    ]


def above(path: str, mounts: Mapping[str, Mount]) -> Mount | None:
    """The mount that has this path, which must not lead through symbolic links."""
    while path and path not in mounts:
        path = path.rpartition("/")[0]
    return mounts.get(path or "/")


def _parts(path: str) -> list[str]:
    return [part for part in path.split("/") if part not in ("", ".")]


def _mounts(text: str) -> dict[str, Mount]:
    """The mounts by directory. If there are several on one directory, the last one hides the others."""
    found: dict[str, Mount] = {}
    for line in text.splitlines():
        before, dash, after = line.partition(" - ")
        words, more = before.split(" "), after.split(" ")
        if dash and len(words) >= 6 and len(more) >= 3:
            place = _plain(words[4])
            found[place] = Mount(place, more[0], _plain(more[1]), _plain(words[3]), more[2])
    return found


def _plain(text: str) -> str:
    """Decode spaces and other special characters, which mountinfo writes as in \\040."""
    return _ESCAPED.sub(lambda found: chr(int(found.group(1), 8)), text)
