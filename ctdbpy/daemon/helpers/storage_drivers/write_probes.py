# SPDX-License-Identifier: GPL-3.0-or-later
"""Proves that this host can write data to CephFS, whose MDS answers even while no OSD does.

Each probe writes one byte, so that the status shows a stall. The full proof is needed when another node
hangs. To create a file then, this host might have to wait for that node's capabilities on the directory. So
each host keeps a file of its own.

Source: docs/decisions/027.
"""

from __future__ import annotations

import errno
import os
import socket
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from ctdbpy.config.schema.mounts import Mount

#: At the top of a mount. With this prefix, `share add` still takes a new file system for empty.
DIRECTORY: Final = ".ctdbctl-probe-writes"
#: A lost OSD blocks only some objects, so a proof writes to many. The size is that of the default layout.
_OBJECTS: Final = 32
_OBJECT_BYTES: Final = 4 << 20
#: With these, the mount does not allow the probe, however well the OSDs work.
_NOT_ALLOWED: Final = (errno.EROFS, errno.EACCES, errno.EPERM, errno.EDQUOT, errno.ENOTDIR, errno.ELOOP)


class WriteProbes:
    """At most one probe waits in each mount, because it takes one of ceph-fuse's few threads."""

    def __init__(self) -> None:
        #: By device, which a bind mount shares with its source.
        self._probes: dict[str, Future[bool]] = {}

    def find_failing(self, mounts: Sequence[Mount], timeout_s: float, *, is_proof: bool = True) -> set[str]:
        """The mount points that have not stored a new write in time. An earlier write proves nothing."""
        objects = _OBJECTS if is_proof else 1
        new = {device: _start(mount_point, objects) for device, mount_point in self._idle(mounts).items()}
        self._probes |= new
        done = wait(new.values(), timeout_s).done
        working = {device for device, probe in new.items() if probe in done and probe.result()}
        return {each.mount_point for each in mounts if each.device not in working}

    def _idle(self, mounts: Sequence[Mount]) -> dict[str, str]:
        """The first mount point of each device in which no probe waits."""
        found: dict[str, str] = {}
        for each in mounts:
            if each.device not in self._probes or self._probes[each.device].done():
                found.setdefault(each.device, each.mount_point)
        return found


def _start(mount_point: str, objects: int) -> Future[bool]:
    answer: Future[bool] = Future()
    threading.Thread(target=lambda: answer.set_result(_probe(mount_point, objects)), daemon=True).start()
    return answer


def _probe(mount_point: str, objects: int) -> bool:
    """Write a byte to the first objects of this host's file. Returns False if the storage has failed."""
    try:
        with _own_file(mount_point) as file:
            if os.fstat(file).st_size > objects * _OBJECT_BYTES:
                os.ftruncate(file, 0)  # CephFS counts the holes against quotas.
            for index in range(objects):
                os.pwrite(file, b"x", index * _OBJECT_BYTES)
            os.fdatasync(file)
    except OSError as error:
        return error.errno in _NOT_ALLOWED
    return True


@contextmanager
def _own_file(mount_point: str) -> Iterator[int]:
    """Users may write at the top of the mount, so this trusts no link and no directory of theirs."""
    path = os.path.join(mount_point, DIRECTORY)
    with ExitStack() as stack:
        with suppress(FileExistsError):
            if not os.access(path, os.F_OK):  # Even a needless mkdir waits for the lock of the parent.
                os.mkdir(path, 0o700)
        directory = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW)
        stack.callback(os.close, directory)
        status = os.fstat(directory)
        if status.st_uid != os.geteuid() or status.st_mode & 0o022:
            raise PermissionError(errno.EPERM, "other users can change it", path)
        file = os.open(
            socket.gethostname(), os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600, dir_fd=directory
        )
        stack.callback(os.close, file)
        yield file
