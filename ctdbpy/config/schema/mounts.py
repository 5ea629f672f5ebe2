# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the file system of a path, and whether other hosts can see it, too.

Source: proc(5), /proc/pid/mountinfo.
"""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Final

MOUNTS: Final = Path("/proc/self/mountinfo")
#: The kernel follows at most this many symbolic links.
SYMLINKS_MAX: Final = 40

#: File systems that only one host can mount. All others may be shared: network and cluster file systems, most
#: FUSE file systems, and unknown ones.
_LOCAL_TYPES: Final = frozenset(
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
        # User-mode Linux keeps its locks and its cache to itself.
        "hostfs",
        # FUSE file systems that show a disk or a directory of this host.
        *("fuseblk", "fuse.fuse-overlayfs", "fuse.mergerfs", "fuse.unionfs", "fuse.ntfs-3g"),
    }
)
#: File systems that several hosts can write to at the same time. With FUSE, "fuse." is before the name.
_CLUSTER_TYPES: Final = frozenset(
    {
        *("beegfs", "ceph", "ceph-fuse", "cvfs", "gfs2", "glusterfs"),
        *("gpfs", "juicefs", "lustre", "ocfs2", "pvfs2", "wekafs"),
    }
)
_ESCAPED: Final = re.compile(r"\\([0-7]{3})")


@dataclass(frozen=True, slots=True)
class Mount:
    """A mounted file system. `root` is the directory of it that is visible at `mount_point`."""

    mount_point: str
    kind: str
    source: str
    root: str = "/"
    options: str = ""
    #: "MAJOR:MINOR". A bind mount has that of its source.
    device: str = field(default="", compare=False)
    is_read_only: bool = field(default=False, compare=False, repr=False)

    @property
    def is_disk(self) -> bool:
        """True for a kind of file system that only one host can mount."""
        return self.kind in _LOCAL_TYPES

    @property
    def is_local(self) -> bool:
        """True if certainly no other host can see it.

        False for a directory that is mounted from elsewhere, such as a container's volume: another container
        may have it, too.
        """
        if not self.is_disk:
            return False
        is_whole = self.root == "/" or f"subvol={self.root}" in self.options.split(",")
        return is_whole or self.mount_point == "/"

    def __str__(self) -> str:
        return f"{self.kind} '{self.source}', mounted at '{self.mount_point}'"


def mount_of(path: str, mounts: Path = MOUNTS) -> Mount | None:
    """The file system of a path, which need not exist yet. None if it is unknown.

    Follows symbolic links. Stops at the first file system that other hosts may serve, because access to it
    could hang.
    """
    return find_mount(path, read_mounts(mounts))


def find_mount(path: str, found: Mapping[str, Mount]) -> Mount | None:
    """`mount_of` for a caller with many paths, which reads the mounts once."""
    if not found:
        return None
    mount = found.get("/")
    current = ""
    remaining = deque(_parts(path))
    links = 0
    while remaining and (mount is None or mount.is_disk):
        part = remaining.popleft()
        if part == "..":
            current = current.rpartition("/")[0]
            mount = containing_mount(current, found)
            continue
        child = f"{current}/{part}"
        if child in found:
            current, mount = child, found[child]
            continue
        try:
            target = os.readlink(child)
        except OSError:
            # Not a link, or it does not exist yet.
            current = child
            continue
        links += 1
        if links > SYMLINKS_MAX:
            return None
        remaining.extendleft(reversed(_parts(target)))
        if target.startswith("/"):
            current, mount = "", found.get("/")
    return mount


def cluster_mounts(mounts: Path = MOUNTS) -> list[str]:
    """Directories on which a cluster file system is mounted. NFS and the like do not count."""
    found = read_mounts(mounts)
    return [
        mount_point
        for mount_point, mount in found.items()
        if mount.kind.removeprefix("fuse.") in _CLUSTER_TYPES
    ]


def mounts_of_type(kind: str, mounts: Path = MOUNTS) -> list[Mount]:
    """All mounted file systems of this kind."""
    return [mount for mount in read_mounts(mounts).values() if mount.kind == kind]


def may_be_shared(path: str) -> bool:
    """False for a path on this host's own disk, such as one below a mount point with nothing mounted."""
    mount = mount_of(path)
    return mount is not None and not mount.is_local


def read_mounts(mounts: Path = MOUNTS) -> dict[str, Mount]:
    """All visible mounts by directory; none if they are unknown."""
    try:
        return dict(_parse_mountinfo(mounts.read_text(encoding="utf-8", errors="surrogateescape")))
    except OSError:
        return {}


def fstab_mount_points(fstab: Path, *, with_noauto: bool = False) -> list[str]:
    """The directories on which this file, in the format of fstab(5), mounts something at boot.

    with_noauto: also those that are mounted only on request.
    """
    try:
        lines = fstab.read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    except OSError:
        return []
    rows = (line.split() for line in lines if not line.lstrip().startswith("#"))
    return [
        _unescape(row[1])
        for row in rows
        if len(row) > 2
        and row[1].startswith("/")
        and (with_noauto or "noauto" not in "".join(row[3:4]).split(","))
    ]


def containing_mount(path: str, mounts: Mapping[str, Mount]) -> Mount | None:
    """The mount that has this path, which must not lead through symbolic links."""
    while path and path not in mounts:
        path = path.rpartition("/")[0]
    return mounts.get(path or "/")


def _parts(path: str) -> list[str]:
    return [part for part in path.split("/") if part not in ("", ".")]


@lru_cache(maxsize=1)
def _parse_mountinfo(text: str) -> Mapping[str, Mount]:
    """The mounts by directory. If there are several on one directory, the last one hides the others."""
    found: dict[str, Mount] = {}
    for line in text.splitlines():
        before, dash, after = line.partition(" - ")
        words, fs_fields = before.split(" "), after.split(" ")
        if dash and len(words) >= 6 and len(fs_fields) >= 3:
            mount_point = _unescape(words[4])
            found[mount_point] = Mount(
                mount_point,
                fs_fields[0],
                _unescape(fs_fields[1]),
                _unescape(words[3]),
                fs_fields[2],
                words[2],
                is_read_only="ro" in f"{words[5]},{fs_fields[2]}".split(","),
            )
    return found


def _unescape(text: str) -> str:
    """Decode spaces and other special characters, which mountinfo writes as in \\040."""
    return _ESCAPED.sub(lambda found: chr(int(found.group(1), 8)), text)
