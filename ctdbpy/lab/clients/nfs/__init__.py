# SPDX-License-Identifier: GPL-3.0-or-later
"""Scripted NFS clients that recover as Linux does, and cache nothing.

    with NfsHost(bed.lab) as host:
        mount = Nfs4Mount(host, bed.addresses[0], EXPORT)
        file = mount.open("ledger")
        assert mount.lock(file)

Mounts are hard: a call waits through failovers and grace periods. Each lock is reclaimed once, and is lost if
the server refuses. Unlike Linux, they retry without backing off, so their waits are the server's.

Read `mount` first, then `v4` and `v3`. `lockers` is a workload of them.
"""

from __future__ import annotations

from ctdbpy.lab.clients.nfs.host import NfsHost, UnmountedError
from ctdbpy.lab.clients.nfs.mount import NfsError, NfsFile, NfsMount
from ctdbpy.lab.clients.nfs.transport import Caller
from ctdbpy.lab.clients.nfs.v3 import Nfs3Mount
from ctdbpy.lab.clients.nfs.v4 import Nfs4Mount

#: By version of NFS.
MOUNTS: dict[int, type[Nfs3Mount | Nfs4Mount]] = {3: Nfs3Mount, 4: Nfs4Mount}

__all__ = [
    "MOUNTS",
    "Caller",
    "Nfs3Mount",
    "Nfs4Mount",
    "NfsError",
    "NfsFile",
    "NfsHost",
    "NfsMount",
    "UnmountedError",
]
