# SPDX-License-Identifier: GPL-3.0-or-later
"""What a cluster file system is used for, and which tests matter for each use.

Source: docs/reference/qualify.md has the reasons.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final


class Use(StrEnum):
    """The value is the key in the JSON of a report."""

    SMB = "smb"
    NFS = "nfs"
    LUNS = "luns"
    PROGRAMS = "programs"

    @property
    def label(self) -> str:
        """Its name for people."""
        return {Use.LUNS: "LUNs", Use.PROGRAMS: "programs on the nodes"}.get(self, self.name)


_SERVERS: Final = (Use.SMB, Use.NFS, Use.LUNS)
#: A LUN is one file of a fixed name and size, which one process at a time locks, reads and writes.
_FILES: Final = (Use.SMB, Use.NFS, Use.PROGRAMS)

#: The tests that do not matter for all uses.
_USES: Final[dict[str, tuple[Use, ...]]] = {
    "places.lock": _SERVERS,
    "network.moves": _SERVERS,
    "locks.shared": _FILES,
    "locks.ranges": _FILES,
    # smbd polls for a lock. The start of tgtd waits for one.
    "locks.woken": (Use.NFS, Use.LUNS, Use.PROGRAMS),
    "locks.smbd": _FILES,
    "data.created": _FILES,
    "data.append": _FILES,
    "data.grown": _FILES,
    "data.sizes": _FILES,
    "data.mapped": (Use.PROGRAMS,),
    "names.create": _FILES,
    "names.rename": _FILES,
    "files.numbers": (Use.SMB, Use.NFS),
    "files.attributes": (Use.SMB,),
    "files.ntacl": (Use.SMB,),
    "files.acl": _FILES,
    "hints.leases": _FILES,
    "hints.notify": (Use.SMB, Use.PROGRAMS),
    "nfs.coherent": (Use.NFS,),
}


def uses_of(test: str) -> tuple[Use, ...]:
    """The uses for which a test matters. One that this release does not know matters for all."""
    return _USES.get(test, tuple(Use))
