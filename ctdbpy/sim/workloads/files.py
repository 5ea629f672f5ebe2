# SPDX-License-Identifier: GPL-3.0-or-later
"""A client that goes through files in the order of their inode numbers, as a copy of a directory does.

Nodes then compete for ranges of keys, and prefetch records that others use.
"""

from __future__ import annotations

import itertools
import struct
from collections.abc import Iterable
from typing import Final

from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.clients import THINK_S, CounterClient, OnChange

FILES: Final = "locking.tdb"
#: So many files exist: several ranges.
INODES: Final = 600


def file_key(inode: int) -> bytes:
    """The key of a file's record."""
    return struct.pack("=QQQ", 1, inode, 0)


class FileClient(CounterClient):
    """Increases the counters of these files in turn."""

    def __init__(
        self,
        node: SimNode,
        inodes: Iterable[int],
        on_change: OnChange,
        think_s: tuple[float, float] = THINK_S,
    ) -> None:
        self._files = itertools.cycle(map(file_key, inodes))
        super().__init__(node, FILES, [], on_change, think_s)

    def _choose_key(self) -> bytes:
        return next(self._files)
