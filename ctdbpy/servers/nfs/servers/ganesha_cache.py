# SPDX-License-Identifier: GPL-3.0-or-later
"""Reports an NFS-Ganesha that answers from its own cache, which misses the changes made on other nodes.

Only a restart turns that cache off completely. The server reads `Dir_Chunk` once. UpdateExport does change
`Attr_Expiration_Time`, but release 4 keeps the old value for each file that it has cached already.

Source: nfs-ganesha 4.3, 6.5 and 15.13, src/FSAL/Stackable_FSALs/FSAL_MDCACHE/.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.nfs.servers.ganesha import Ganesha

_CACHING_PROCESS: Final = StateFile("60.nfs/caching-process", str)


def record(server: Ganesha) -> None:
    """Remember the running process if it caches. Call this before the configuration changes."""
    configuration = server.configuration()
    caches = configuration.caches_directories or configuration.cache_fixes()
    if caches and (process := server.incarnation()):
        _CACHING_PROCESS.write(server.node, process)


def conditions(server: Ganesha) -> list[Condition]:
    """What is missing: settings, or the restart after them. Raises ServiceError."""
    configuration = server.configuration()
    if fixes := configuration.cache_fixes():
        return [codes.NFS_CACHE_ON(settings=" and ".join(fixes))]
    process = _CACHING_PROCESS.read(server.node)
    if process and not configuration.caches_directories and process == server.incarnation():
        return [codes.NFS_CACHE_NEEDS_RESTART()]
    return []
