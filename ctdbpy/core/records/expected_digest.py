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
    """value: None while it is unknown. The next reading is then taken for right, unless damage is known.

    version: changes with each write and each new content. So a reading shows whether it was disturbed.
    """

    value: int | None = None
    version: int = 0
    _writes: int = 0
    _is_damaged: bool = False

    def reset(self, value: int | None) -> None:
        """A recovery or a restore has replaced the content."""
        self.value, self.version, self._is_damaged = value, self.version + 1, False

    def begin_write(self) -> int:
        """Returns the version for `end_write`."""
        self._writes, self.version = self._writes + 1, self.version + 1
        return self.version

    def end_write(self, version: int, outcome: JobResult) -> None:
        """A write that may have failed halfway, or overlapped with another, leaves the digest unknown."""
        self._writes -= 1
        if outcome.status in (errno.EEXIST, errno.EBADMSG):
            # It has stored nothing. Damage may be the cause, and must not be taken for right afterwards.
            self.version += 1
            return
        change = outcome.data[U32.size :] if outcome.is_good and version == self.version else b""
        self.value = (self.value + U64.unpack(change)) % 2**64 if change and self.value is not None else None
        self.version += 1

    def is_damaged(self, version: int, digest: int) -> bool:
        """Judge a reading that began at this version. If that is impossible, the last verdict stands."""
        if self._writes or version != self.version or (self.value is None and self._is_damaged):
            return self._is_damaged
        if self.value is None:
            self.value = digest
        self._is_damaged = digest != self.value
        return self._is_damaged
