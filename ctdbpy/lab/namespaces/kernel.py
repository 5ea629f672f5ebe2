# SPDX-License-Identifier: GPL-3.0-or-later
"""The few Linux calls for namespaces, mounts and pauses that the lab needs, and that Python 3.11 lacks.

All of them raise `LabError` with the system's error text.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct

from ctdbpy.errors import LabError

CLONE_NEWNS = 0x00020000
CLONE_NEWCGROUP = 0x02000000
CLONE_NEWUTS = 0x04000000
CLONE_NEWIPC = 0x08000000
CLONE_NEWPID = 0x20000000
CLONE_NEWNET = 0x40000000

MS_NOSUID = 0x2
MS_NODEV = 0x4
MS_BIND = 0x1000
MS_REC = 0x4000
MS_PRIVATE = 0x40000
MS_SHARED = 0x100000

_MNT_DETACH = 2
_SYS_MOUNT_SETATTR = 442  # The same number on every architecture.
_MOUNT_ATTR_RDONLY = 0x1
_AT_FDCWD = -100
_AT_RECURSIVE = 0x8000
_PR_SET_PDEATHSIG = 1
_PTRACE_SEIZE = 0x4206
_PTRACE_INTERRUPT = 0x4207
_PTRACE_NEW_CHILDREN = 0x2 | 0x4 | 0x8  # Those made by fork, vfork and clone.

_libc = ctypes.CDLL(None, use_errno=True)
_libc.mount.argtypes = [
    ctypes.c_char_p,
    ctypes.c_char_p,
    ctypes.c_char_p,
    ctypes.c_ulong,
    ctypes.c_char_p,
]


def unshare(flags: int) -> None:
    """Leave the namespaces in `flags`. CLONE_NEWPID takes effect only for the next child."""
    _check(
        _libc.unshare(flags), "leave the machine's namespaces", "root and namespaces in the kernel are needed"
    )


def enter_network(namespace: int) -> None:
    """Move the calling thread into the network namespace with this file descriptor."""
    _check(_libc.setns(namespace, CLONE_NEWNET), "enter a network namespace", "setns")


def mount(source: str, target: str, fstype: str = "none", flags: int = 0, options: str = "") -> None:
    """Mount `source` on `target` as mount(2) does."""
    result = _libc.mount(source.encode(), target.encode(), fstype.encode(), flags, options.encode())
    _check(result, f"mount '{source}' on '{target}'", f"type '{fstype}', flags {flags:#x}")


def bind(source: str, target: str, *, read_only: bool = False) -> None:
    """Bind the tree `source`, with everything that is mounted in it, to `target`; all read-only if asked."""
    mount(source, target, flags=MS_BIND | MS_REC)
    if read_only:
        attr = struct.pack("=4Q", _MOUNT_ATTR_RDONLY, 0, 0, 0)
        result = _libc.syscall(_SYS_MOUNT_SETATTR, _AT_FDCWD, target.encode(), _AT_RECURSIVE, attr, len(attr))
        _check(result, f"make '{target}' read-only", "mount_setattr, Linux 5.12 or newer")


def detach(target: str) -> None:
    """Unmount `target`. Its file system lives on until its last file is closed."""
    _check(_libc.umount2(target.encode(), _MNT_DETACH), f"unmount '{target}'", "umount2")


def sync_file_system(path: str) -> None:
    """Sync the file system that holds `path`, and no other."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        _check(_libc.syncfs(descriptor), f"sync '{path}'", "syncfs")
    finally:
        os.close(descriptor)


def make_mounts_private() -> None:
    """Separate this mount namespace: what is mounted from now on is not seen outside."""
    mount("none", "/", flags=MS_REC | MS_PRIVATE)


def enter_root(new_root: str) -> None:
    """Make `new_root` (a mount point) the root directory and detach the old one."""
    os.chdir(new_root)
    # With "." twice, the old root directory is mounted over the new one, and needs no directory of its own.
    _check(_libc.pivot_root(b".", b"."), f"make '{new_root}' the root directory", "pivot_root")
    _check(_libc.umount2(b".", _MNT_DETACH), "detach the old root directory", "umount2")
    os.chdir("/")


def die_with_parent(signal_number: int) -> None:
    """Have the kernel send this process `signal_number` when its parent exits for any reason."""
    _check(
        _libc.prctl(_PR_SET_PDEATHSIG, signal_number, 0, 0, 0), "ask for the parent's death signal", "prctl"
    )


def hold_thread(thread: int) -> bool:
    """Stop a thread and its new children until this process ends. False if it is ending, or traced."""
    if _libc.ptrace(_PTRACE_SEIZE, thread, None, ctypes.c_void_p(_PTRACE_NEW_CHILDREN)) != 0:
        if ctypes.get_errno() in (errno.ESRCH, errno.EPERM):
            return False
        _check(-1, f"pause thread {thread}", "ptrace")
    return bool(_libc.ptrace(_PTRACE_INTERRUPT, thread, None, None) == 0)


def _check(result: int, action: str, detail: str) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise LabError(f"cannot {action}: {os.strerror(number)} ({detail})")
