# SPDX-License-Identifier: GPL-3.0-or-later
"""A disk whose syncs can be slow, for a node's /var/lib/ctdb or for the arbiter's records.

Few test machines can delay a block device. So the daemon first loads a library, as for `clock`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ctdbpy.lab import clock
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces.state_dirs import DATABASE_DIR

LIBRARY: Final = "/etc/lab/slow_disk.so"
#: While a host has this file, each sync and each open for synced writes appends a dot to it, and takes the
#: milliseconds with which the file begins.
SWITCH_FILE: Final = "/tmp/slow-disk"

_SOURCE: Final = f"""
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static void delay(int fd)
{{
    struct stat file, disk;
    char text[8] = "";
    int error = errno, counter = openat(AT_FDCWD, "{SWITCH_FILE}", O_RDWR | O_APPEND | O_CLOEXEC);
    if (counter >= 0) {{
        int is_slow = !fstat(fd, &file) && !stat(DIRECTORY, &disk) && file.st_dev == disk.st_dev;
        if (is_slow && read(counter, text, sizeof text - 1) > 0 && write(counter, ".", 1) == 1)
            usleep(1000 * atoi(text));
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
    install_on(lab, lab.nodes, DATABASE_DIR)


def install_on(lab: Lab, hosts: Sequence[str], directory: str) -> None:
    """Give these hosts a library that can delay the file system of `directory`. Raises `LabError`."""
    clock.install_library(lab, hosts, LIBRARY, f'#define DIRECTORY "{directory}"\n{_SOURCE}')
