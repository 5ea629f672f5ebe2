# SPDX-License-Identifier: GPL-3.0-or-later
"""How smbd identifies files. Nodes see each other's locks only if they have the same file ids.

Samba finds a file's locks by its device and inode number. A node's kernel picks the device number of a
network or FUSE file system at each mount. The VFS module `fileid` replaces it by one that all nodes share:
a hash of the mount's source (the algorithm `fsname`), or the `f_fsid` of statfs(2) (`fsid`).

Source: Samba's source3/modules/vfs_fileid.c.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

#: The first one survives a change of the mount's source.
ALGORITHMS: Final = ("fsid", "fsname")
PARAMETER: Final = "fileid:algorithm"
#: Stands for the algorithm of a share without `fileid`, whose files are known by their device number.
DEVICE: Final = "device"
#: Source: the C library's sys/sysmacros.h.
_MAJOR_BITS: Final = 0xFFFFF000_000FFF00

#: By mount point and algorithm, what smbd takes for the device of a file.
FileIds = dict[str, dict[str, str]]


@dataclass(frozen=True, slots=True)
class FileSystems:
    """How some mounts relate, by their mount points.

    shares: by mount point and algorithm, the names of the shares that use it.
    twins: pairs that may show the same files. colliding: an algorithm, and a pair that it would confuse.
    """

    shares: dict[tuple[str, str], list[str]] = field(default_factory=dict)
    twins: set[tuple[str, str]] = field(default_factory=set)
    colliding: set[tuple[str, str, str]] = field(default_factory=set)


def is_block_device(device: int) -> bool:
    """Whether an `st_dev` has a major number. File systems without a device of their own have none."""
    return bool(device & _MAJOR_BITS)
