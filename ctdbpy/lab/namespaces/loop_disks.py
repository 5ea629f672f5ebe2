# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's disk for /var/lib/ctdb: a file system on a loop device, which loses unsynced data in a power cut.

The image has no name, the device detaches itself when its last user is gone, and the mount exists only in the
lab's namespaces. So nothing is left behind, however the lab ends.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
import struct
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.namespaces import kernel
from ctdbpy.lab.waiting import wait_until

#: The image is sparse, so it takes only as much room as was written to it.
DEFAULT_MEGABYTES: Final = 8192
#: By file system: the command that makes it quickly, and its mount options.
_FILE_SYSTEMS: Final = {
    "ext4": ("mkfs.ext4 -q -m 0 -b 4096 -J size=4 -E nodiscard,lazy_journal_init=1", "noinit_itable"),
    "xfs": ("mkfs.xfs -q -K", ""),
}
_TIMEOUT_S: Final = 15.0
#: Other programs may take the free device first.
_ATTACH_ATTEMPTS: Final = 100

# Source: linux/loop.h, linux/fs.h.
_LOOP_CTL_GET_FREE: Final = 0x4C82
_LOOP_CONFIGURE: Final = 0x4C0A
_LO_FLAGS_AUTOCLEAR: Final = 4
#: The fields `fd` and `info.lo_flags` of `struct loop_config`.
_LOOP_CONFIG: Final = struct.Struct("=I56xI240x")
_FS_IOC_SHUTDOWN: Final = 0x8004587D
_NOLOGFLUSH: Final = struct.pack("=I", 2)


class NoLoopDevice(LabError):
    """This machine gives the lab no loop device, as most containers do not."""


class LoopDisk:
    """An empty file system, mounted at `place`. `kind` is "ext4" or "xfs". Raises `LabError`."""

    def __init__(self, place: Path, kind: str, megabytes: int) -> None:
        self.kind = kind
        self._place = place
        with tempfile.TemporaryFile(dir=place.parent) as image:
            image.truncate(megabytes << 20)
            self._device = _attach(image.fileno())
        self._path = os.readlink(f"/proc/self/fd/{self._device}")
        argv = [*_FILE_SYSTEMS[kind][0].split(), self._path]
        made = subprocess.run(argv, capture_output=True, text=True, timeout=_TIMEOUT_S, check=False)
        if made.returncode != 0:
            raise LabError(f"cannot make a disk of {megabytes} MB with {kind}: {made.stderr.strip()}")
        self._mount()
        if kind == "ext4":
            (place / "lost+found").rmdir()

    def sync(self) -> None:
        """Write everything to the disk."""
        kernel.sync_file_system(str(self._place))

    def lose_power(self) -> None:
        """Drop all that was not synced, and mount the rest again. The host's processes have to be gone."""
        directory = os.open(self._place, os.O_RDONLY)
        try:
            fcntl.ioctl(directory, _FS_IOC_SHUTDOWN, _NOLOGFLUSH)
        finally:
            os.close(directory)
        kernel.detach(str(self._place))
        wait_until(
            f"no program has a file in '{self._place}' open",
            self._is_idle,
            timeout_s=_TIMEOUT_S,
            pause_s=0.002,
        )
        self._mount()

    def close(self) -> None:
        """Unmount the disk, and destroy it."""
        kernel.detach(str(self._place))
        os.close(self._device)

    def _mount(self) -> None:
        kernel.mount(self._path, str(self._place), self.kind, options=_FILE_SYSTEMS[self.kind][1])

    def _is_idle(self) -> bool:
        """Return whether the kernel has let the old mount go. Until then, a new one would be the same."""
        try:
            os.close(os.open(self._path, os.O_RDONLY | os.O_EXCL))
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
            return False
        return True


def _attach(image: int) -> int:
    """Return an open loop device for a file. The kernel adds devices as needed."""
    config = _LOOP_CONFIG.pack(image, _LO_FLAGS_AUTOCLEAR)
    try:
        with open("/dev/loop-control", "rb") as control:
            for _attempt in range(_ATTACH_ATTEMPTS):
                device = _open_device(fcntl.ioctl(control, _LOOP_CTL_GET_FREE))
                try:
                    fcntl.ioctl(device, _LOOP_CONFIGURE, config)
                except OSError as error:
                    os.close(device)
                    if error.errno != errno.EBUSY:
                        raise
                else:
                    return device
    except OSError as error:
        raise NoLoopDevice(f"cannot get a loop device: {error}") from None
    raise LabError("cannot get a loop device: other programs take each free one first")


def _open_device(number: int) -> int:
    path = f"/dev/loop{number}"
    if not os.path.exists(path):
        # A container's /dev is a copy, in which the kernel's new devices do not appear.
        major, minor = map(int, Path(f"/sys/block/loop{number}/dev").read_text("ascii").split(":"))
        with suppress(FileExistsError):
            os.mknod(path, stat.S_IFBLK | 0o600, os.makedev(major, minor))
    return os.open(path, os.O_RDWR)
