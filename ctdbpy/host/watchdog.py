# SPDX-License-Identifier: GPL-3.0-or-later
"""A watchdog device: it resets this host unless it is fed in time.

Once fed, it stays armed if it is closed without `disarm`. So the host is also reset if the daemon and its
guard die together.

Source: Documentation/watchdog/watchdog-api.rst of the Linux kernel.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
import struct
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.values import immutable

_SET_TIMEOUT: Final = 0xC0045706
_GET_TIMEOUT: Final = 0x80045707
_NUMBER: Final = struct.Struct("i")
_DISARM: Final = b"V"


@immutable
class Watchdog:
    """An armed device. timeout_s: its real time, which may differ from the one that was asked for."""

    fd: int
    timeout_s: int


def arm(path: str, timeout_s: int) -> Watchdog:
    """Open the device, which arms it. Raises HostError.

    Until the guard feeds it, the end of this process stops it: a daemon that cannot start resets no host.
    """
    try:
        fd = os.open(path, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError as error:
        why = error.strerror
        if error.errno == errno.EBUSY:
            why = (
                "another program uses it, such as systemd (RuntimeWatchdogSec in /etc/systemd/system.conf) "
                "or the service watchdog"
            )
        raise HostError(f"cannot use the watchdog '{path}': {why}") from None
    if not stat.S_ISCHR(os.fstat(fd).st_mode):
        # `disarm` would overwrite the first byte of a file or a disk.
        os.close(fd)
        raise HostError(f"cannot use the watchdog '{path}': it is not a watchdog device")
    try:
        fcntl.ioctl(fd, _SET_TIMEOUT, _NUMBER.pack(timeout_s))
        (found,) = _NUMBER.unpack(fcntl.ioctl(fd, _GET_TIMEOUT, _NUMBER.pack(0)))
    except OSError as error:
        disarm(fd)
        os.close(fd)
        raise HostError(
            f"cannot use the watchdog '{path}': it does not take a time of {timeout_s} s: {error.strerror}"
        ) from None
    disarm(fd)
    return Watchdog(fd, found)


def disarm(fd: int) -> None:
    """Feed the device, and have it stop when it is closed. The guard's next feeding takes that back."""
    try:
        os.write(fd, _DISARM)
    except OSError:
        # It may then reset the host. There is no other way to stop it.
        pass
