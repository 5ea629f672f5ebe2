# SPDX-License-Identifier: GPL-3.0-or-later
"""What an agent keeps from one step to the next, and how it waits until a given time."""

from __future__ import annotations

import os
import socket
from dataclasses import dataclass, field

from ctdbpy.host.files.inotify import Inotify
from ctdbpy.net.rpc.nfs3 import NlmLock


@dataclass(slots=True)
class AgentState:
    """Open files by path, sockets by name, the directory that is watched, and a lock at the NFS server."""

    files: dict[str, int] = field(default_factory=dict)
    sockets: dict[str, socket.socket] = field(default_factory=dict)
    watch: Inotify | None = None
    nfs_lock: NlmLock | None = None

    def file(self, path: str) -> int:
        """The descriptor of a file. It is opened for reading and writing at first use, and stays open."""
        if path not in self.files:
            self.files[path] = os.open(path, os.O_RDWR)
        return self.files[path]
