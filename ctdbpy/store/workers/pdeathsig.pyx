# SPDX-License-Identifier: GPL-3.0-or-later
"""prctl calls for helper processes: set the name, and die with the parent so that no lock outlives it."""

from __future__ import annotations

import os
import signal

from libc.errno cimport errno

cdef extern from "<sys/prctl.h>" nogil:
    int prctl(int option, unsigned long argument, ...)
    int PR_SET_NAME
    int PR_SET_PDEATHSIG

from ctdbpy.errors import StoreError


def die_with_parent(int parent_pid):
    """Make the kernel kill this process when the thread that started it ends. Exit if the parent is gone.

    This works even while the process is blocked on a lock.
    """
    if prctl(PR_SET_PDEATHSIG, <unsigned long>signal.SIGKILL) != 0:
        raise StoreError(f"cannot tie this process to its parent: {os.strerror(errno)}")
    if os.getppid() != parent_pid:
        os._exit(1)


def set_name(str name not None):
    """Set the name that ps and top show for this process. The kernel keeps 15 bytes."""
    cdef bytes encoded = name.encode()
    prctl(PR_SET_NAME, <unsigned long><char *>encoded)
