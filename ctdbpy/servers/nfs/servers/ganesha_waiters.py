# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps NFS-Ganesha from queueing the NFSv4 clients that wait for a lock.

Since release 6, the server answers the retries of such a client from its own queue. If the holder uses
another node or SMB, the server asks the file system again only after two leases. With
`Blocking_Locks = false`, each retry reaches the file system. The server reads that setting only when it
starts, and release 6 does not have it. `locking.waker` is for NFSv3.

Source: nfs-ganesha 6.5 and 15.13, `state_lock` and `handle_nfsv4_lock` in src/SAL/state_lock.c.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.nfs.servers.base import edit_files
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.ganesha_syntax import parse

#: The first release that leaves waiters in its queue.
QUEUEING_RELEASE: Final = 6
_NAME: Final = "Blocking_Locks"
#: This release is known to have the setting. The first one that has it is not known.
_RELEASE_WITH_SETTING: Final = 15
_LIBRARIES: Final = ("lib*/libganesha_nfsd.so.*", "lib/*/libganesha_nfsd.so.*")
_RESTART: Final = "drain each node in turn, restart its ctdbpyd, and resume it"
_LATE: Final = "an NFSv4 client that waits for a lock can get it two minutes after it is free"
_QUEUEING_PROCESS: Final = StateFile("60.nfs/queueing-process", str)


def configure(server: Ganesha) -> None:
    """Add the setting to the block NFSv4 of a server that has managed exports. Raises ServiceError, OSError.

    A value that the administrator has chosen stays. A missing block is not added, because a server with two
    of them does not start. The running process is remembered, since it keeps the old value.
    """
    if not _queues(server) or not _has_setting(server):
        return
    if process := server.incarnation():
        _QUEUEING_PROCESS.write(server.node, process)
    configuration = server.configuration()
    has_managed_exports = configuration.describe_exports() != server.exports_by_hand()
    if has_managed_exports and not configuration.value(_NAME):
        edit_files(configuration.files, _with_setting)


def configuration_warnings(server: Ganesha) -> list[Condition]:
    """The setting or the release that keeps waiters asleep. Raises ServiceError."""
    if not _queues(server):
        return []
    if _has_setting(server):
        fix = f"set '{_NAME} = false' in the block NFSv4 of ganesha.conf; then {_RESTART}"
    else:
        fix = f"install NFS-Ganesha {_RELEASE_WITH_SETTING}, or mount by NFSv3"
    return [codes.NFS_WAITERS_SLEEP(version=4, problem=_LATE, fix=fix)]


def conditions(server: Ganesha) -> list[Condition]:
    """The restart that the setting still needs. Raises ServiceError."""
    process = _QUEUEING_PROCESS.read(server.node)
    if process and not _queues(server) and process == server.incarnation():
        problem = f"until NFS-Ganesha is restarted, {_LATE}"
        return [codes.NFS_WAITERS_SLEEP(version=4, problem=problem, fix=_RESTART)]
    return []


def _queues(server: Ganesha) -> bool:
    """Whether a server with this configuration leaves waiters asleep. GPFS itself wakes them."""
    configuration = server.configuration()
    if not configuration.serves_v4 or configuration.uses_fsal("GPFS", 4):
        return False
    if configuration.is_off(_NAME):
        return not _has_setting(server) and server.major_version >= QUEUEING_RELEASE
    return server.major_version >= QUEUEING_RELEASE


def _has_setting(server: Ganesha) -> bool:
    if not QUEUEING_RELEASE < server.major_version < _RELEASE_WITH_SETTING:
        return server.major_version >= _RELEASE_WITH_SETTING
    libraries = (each for pattern in _LIBRARIES for each in Path("/usr").glob(pattern))
    with suppress(OSError):
        return any(_NAME.encode() in each.read_bytes() for each in libraries)
    return False


def _with_setting(text: str) -> str:
    for block in reversed(parse(text).named("nfsv4")):
        text = f"{text[: block.body]} {_NAME} = false;{text[block.body :]}"
    return text
