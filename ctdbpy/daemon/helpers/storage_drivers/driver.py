# SPDX-License-Identifier: GPL-3.0-or-later
"""What the daemon needs from a storage driver."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol


class Driver(Protocol):
    """Each call has a thread of its own, may block, and raises HostError if it fails."""

    def prepare(self) -> list[str]:
        """Get ready for `release`. Returns the IP addresses by which the file system knows this host."""

    def disconnect(self, private: str, addresses: Sequence[str]) -> None:
        """Unblock requests that wait for servers on a lost node. That node keeps its locks."""

    def release(self, pnn: int, private: str, addresses: Sequence[str]) -> str:
        """Release the locks and cached files of a lost node. Returns what was done. It is idempotent.

        addresses: what `prepare` has returned on that node; empty if that is not known.
        """
