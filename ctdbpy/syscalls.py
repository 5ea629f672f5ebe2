# SPDX-License-Identifier: GPL-3.0-or-later
"""Three system calls of Linux that some builds of Python lack.

A build has them only if the headers of its C library had them. Portable builds, such as conda-forge's, use
older headers. There these functions call the host's C library. They raise OSError.

Source: pidfd_open(2), pidfd_send_signal(2), memfd_create(2).
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from typing import Final

#: The same on x86-64, arm64, POWER, s390 and RISC-V. glibc has functions for them only since 2.36.
_SYS_PIDFD_SEND_SIGNAL: Final = 424
_SYS_PIDFD_OPEN: Final = 434
_MFD_CLOEXEC: Final = 1


def _call_libc(function: str, *arguments: int | bytes) -> int:
    # Imported late: most builds never get here, and each command would pay for it.
    import ctypes

    values = [ctypes.c_long(each) if isinstance(each, int) else each for each in arguments]
    result: int = ctypes.CDLL(None, use_errno=True)[function](*values)
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result


def _pidfd_open(pid: int) -> int:
    return _call_libc("syscall", _SYS_PIDFD_OPEN, pid, 0)


def _pidfd_send_signal(pidfd: int, signum: int) -> None:
    _call_libc("syscall", _SYS_PIDFD_SEND_SIGNAL, pidfd, signum, 0, 0)


def _memfd_create(name: str) -> int:
    return _call_libc("memfd_create", os.fsencode(name), _MFD_CLOEXEC)


#: Returns a descriptor that stands for a process, and is readable when that has ended.
pidfd_open: Callable[[int], int] = getattr(os, "pidfd_open", _pidfd_open)
#: Sends a signal to the process of such a descriptor, never to a later one with its pid.
pidfd_send_signal: Callable[[int, int], None] = getattr(signal, "pidfd_send_signal", _pidfd_send_signal)
#: Returns the descriptor of a new file in memory. Programs do not inherit it.
memfd_create: Callable[[str], int] = getattr(os, "memfd_create", _memfd_create)
