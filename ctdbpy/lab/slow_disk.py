# SPDX-License-Identifier: GPL-3.0-or-later
"""A disk for /var/lib/ctdb whose syncs can be slow.

Few test machines can delay a block device. So the daemon first loads a library, as for `clock`.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.lab import clock
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces.state_dirs import DATABASE_DIR

LIBRARY: Final = "/etc/lab/slow_disk.so"
#: While a node has this file, each sync and each open for synced writes takes 3 s, and appends a byte to it.
SWITCH_FILE: Final = "/tmp/slow-disk"

_SOURCE: Final = f"""
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static void delay(int fd)
{{
    struct stat file, disk;
    int error = errno, counter = openat(AT_FDCWD, "{SWITCH_FILE}", O_WRONLY | O_APPEND | O_CLOEXEC);
    if (counter >= 0) {{
        int is_slow = !fstat(fd, &file) && !stat("{DATABASE_DIR}", &disk) && file.st_dev == disk.st_dev;
        if (is_slow && write(counter, ".", 1) == 1) sleep(3);
        close(counter);
    }}
    errno = error;
}}

int fsync(int fd) {{ delay(fd); return syscall(SYS_fsync, fd); }}
int fdatasync(int fd) {{ delay(fd); return syscall(SYS_fdatasync, fd); }}

int open64(const char *path, int flags, ...)
{{
    va_list rest;
    va_start(rest, flags);
    int fd = openat64(AT_FDCWD, path, flags, va_arg(rest, int));
    va_end(rest);
    if (fd >= 0 && flags & O_DSYNC) delay(fd);
    return fd;
}}
"""


def install(lab: Lab) -> None:
    """Give every node the library. Raises `LabError`."""
    clock.install_library(lab, LIBRARY, _SOURCE)
