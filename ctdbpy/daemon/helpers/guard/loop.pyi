# SPDX-License-Identifier: GPL-3.0-or-later
"""Types of loop.pyx, where the methods are described."""

from __future__ import annotations

from mmap import mmap
from typing import final

from ctdbpy.net.heartbeats.protocol import Heartbeats

@final
class GuardLoop:
    def __init__(
        self,
        heartbeats: Heartbeats,
        control_fd: int,
        datagrams_fd: int,
        page: mmap,
        port: int,
        wake_fd: int = -1,
        watchdog_fd: int = -1,
    ) -> None: ...
    def run(self) -> None: ...

def survive_parent() -> None: ...
