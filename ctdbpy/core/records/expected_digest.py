# SPDX-License-Identifier: GPL-3.0-or-later
"""The digest that a persistent database has to have, by the commits that this node has stored.

A digest is a sum over the records, so each commit can tell by how much it changes it. Thus a node finds
damage in its own copy without asking another, which one of two nodes could not outvote.
"""

from __future__ import annotations

import errno
from dataclasses import dataclass

from ctdbpy.core.jobs import JobResult
from ctdbpy.wire.codecs import U32, U64


@dataclass(slots=True)
class ExpectedDigest:
    """value: None while it is unknown. The next reading is then taken for right.

    version: changes with each write and each new content. So a reading shows whether it was disturbed.
    """

    value: int | None = None
    version: int = 0
    _writes: int = 0

    def reset(self, value: int | None) -> None:
        """A recovery or a restore has replaced the content."""
        self.value, self.version = value, self.version + 1

    def begin_write(self) -> int:
        """Returns the version for `end_write`."""
        self._writes, self.version = self._writes + 1, self.version + 1
        return self.version

    def end_write(self, version: int, outcome: JobResult) -> None:
        """A write that may have failed halfway, or overlapped with another, leaves the digest unknown."""
        self._writes -= 1
        if outcome.status in (errno.EEXIST, errno.EBADMSG):
            # It has stored nothing. Damage may be the cause, and must not be taken for right afterwards.
            self.reset(self.value)
            return
        change = outcome.data[U32.size :] if outcome.is_good and version == self.version else b""
        self.reset((self.value + U64.unpack(change)) % 2**64 if change and self.value is not None else None)

    def is_damaged(self, version: int, digest: int) -> bool:
        """Judge a reading that began at this version."""
        if self._writes or version != self.version:
            return False
        if self.value is None:
            self.value = digest
        return digest != self.value
