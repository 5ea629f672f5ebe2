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
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host import ioctls

#: /dev/watchdog. It stands for the first watchdog, or for IPMI's, which has no number of its own.
_DEFAULT_DEVICE: Final = os.makedev(10, 130)
_SYSFS: Final = "/sys"
_NUMBER: Final = struct.Struct("i")
_DISARM: Final = b"V"


@dataclass(frozen=True, slots=True)
class Watchdog:
    """An armed device. timeout_s: the actual timeout, which may differ from the requested one.

    warning: What an administrator has to know about it, "" if nothing.
    """

    fd: int
    timeout_s: int
    warning: str = ""


def arm(path: str, timeout_s: int) -> Watchdog:
    """Open the device, which arms it. Raises HostError.

    Until the guard first feeds it, the watchdog stops when this process exits. So a failed start does not
    reset the host, unless the driver has `nowayout`.
    """
    try:
        fd = os.open(path, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError as error:
        reason = error.strerror
        if error.errno == errno.EBUSY:
            reason = (
                "another program uses it, such as systemd (RuntimeWatchdogSec in /etc/systemd/system.conf), "
                "the service watchdog, or Proxmox's watchdog-mux"
            )
        raise HostError(f"cannot use the watchdog '{path}': {reason}") from None
    if not stat.S_ISCHR(os.fstat(fd).st_mode):
        # `disarm` would overwrite the first byte of a file or a disk.
        os.close(fd)
        raise HostError(f"cannot use the watchdog '{path}': it is not a watchdog device")
    try:
        _clear_pretimeout(fd)
        actual_s = _set_timeout(fd, timeout_s)
    except HostError as error:
        disarm(fd)
        os.close(fd)
        raise HostError(f"cannot use the watchdog '{path}': {error}") from None
    disarm(fd)
    if not _has_nowayout(os.fstat(fd).st_rdev):
        return Watchdog(fd, actual_s)
    # Use it anyway: it is running now, and without it the other nodes could not take over from this one.
    warning = (
        f"the watchdog '{path}' cannot be stopped, so it resets this host {actual_s} s after ctdbpyd has "
        "ended; load its driver with nowayout=0"
    )
    return Watchdog(fd, actual_s, warning)


def disarm(fd: int) -> None:
    """Write the magic character, so that closing the device stops it. The guard's next write undoes that."""
    try:
        os.write(fd, _DISARM)
    except OSError:
        # It may then reset the host. There is no other way to stop it.
        pass


def _clear_pretimeout(fd: int) -> None:
    """A pretimeout makes the kernel panic before the timeout: by default 9 s before, on HPE servers."""
    try:
        pretimeout_s = _ioctl(fd, ioctls.WDIOC_GETPRETIMEOUT)
    except OSError:
        # The driver has no pretimeout.
        return
    if pretimeout_s:
        with suppress(OSError):
            _ioctl(fd, ioctls.WDIOC_SETPRETIMEOUT, 0)
            pretimeout_s = _ioctl(fd, ioctls.WDIOC_GETPRETIMEOUT)
    if pretimeout_s:
        raise HostError(f"it keeps its pretimeout of {pretimeout_s} s; load its driver without one")


def _set_timeout(fd: int, timeout_s: int) -> int:
    try:
        _ioctl(fd, ioctls.WDIOC_SETTIMEOUT, timeout_s)
        return _ioctl(fd, ioctls.WDIOC_GETTIMEOUT)
    except OSError as error:
        raise HostError(f"it does not take a time of {timeout_s} s: {error.strerror}") from None


def _ioctl(fd: int, request: int, value: int = 0) -> int:
    return int(_NUMBER.unpack(fcntl.ioctl(fd, request, _NUMBER.pack(value)))[0])


def _has_nowayout(device: int) -> bool:
    """True if sysfs says that this device cannot be stopped once it runs."""
    names = [f"dev/char/{os.major(device)}:{os.minor(device)}"]
    if device == _DEFAULT_DEVICE:
        names = ["class/watchdog/watchdog0", "module/ipmi_watchdog/parameters"]
    for name in names:
        with suppress(OSError), open(f"{_SYSFS}/{name}/nowayout", encoding="ascii") as file:
            if file.read().strip() in ("1", "Y"):
                return True
    return False
