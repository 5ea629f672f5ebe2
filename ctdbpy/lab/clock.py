# SPDX-License-Identifier: GPL-3.0-or-later
"""A wall clock that can jump, for a single host.

All hosts of a lab share the machine's clock, and the kernel has no namespaces for it. So programs first load
a library (LD_PRELOAD), which adds some seconds to the time that the C library returns. It reads their number
from a file that it maps into memory.

NFS-Ganesha keeps the machine's time. Its threads sleep until a time of the kernel's wall clock, so they would
sleep for as long as the jump, or not at all.
"""

from __future__ import annotations

import struct
import subprocess
from collections.abc import Sequence
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.lab import Lab

_DIRECTORY: Final = "/etc/lab"
LIBRARY: Final = f"{_DIRECTORY}/clock.so"
_OFFSET_FILE: Final = f"{_DIRECTORY}/clock"
_BUILD_TIMEOUT_S: Final = 60.0

#: The environment in which to start the daemon of a host with such a clock. Its children inherit it.
ENVIRON: Final = {"LD_PRELOAD": LIBRARY}

_SOURCE: Final = f"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static long ahead_s(void)
{{
    static const volatile long *shift;
    static const long none;
    if (!shift && !strcmp(program_invocation_short_name, "ganesha.nfsd")) shift = &none;
    if (!shift) {{
        int fd = open("{_OFFSET_FILE}", O_RDONLY | O_CLOEXEC);
        void *page = fd < 0 ? MAP_FAILED : mmap(0, sizeof *shift, PROT_READ, MAP_SHARED, fd, 0);
        if (fd >= 0) close(fd);
        shift = page == MAP_FAILED ? &none : page;
    }}
    return *shift;
}}

int clock_gettime(clockid_t clock, struct timespec *now)
{{
    static int (*true_time)(clockid_t, struct timespec *);
    if (!true_time) true_time = dlsym(RTLD_NEXT, "clock_gettime");
    int result = true_time(clock, now);
    if (!result && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += ahead_s();
    return result;
}}

int gettimeofday(struct timeval *restrict now, void *restrict zone)
{{
    struct timespec precise;
    int result = clock_gettime(CLOCK_REALTIME, &precise);
    (void)zone;
    now->tv_sec = precise.tv_sec;
    now->tv_usec = precise.tv_nsec / 1000;
    return result;
}}

time_t time(time_t *now)
{{
    struct timespec precise;
    clock_gettime(CLOCK_REALTIME_COARSE, &precise);
    if (now) *now = precise.tv_sec;
    return precise.tv_sec;
}}
"""


def install(lab: Lab) -> None:
    """Give every node such a clock, which shows the machine's time at first. Raises LabError."""
    install_library(lab, lab.nodes, LIBRARY, _SOURCE)
    for host in lab.nodes:
        lab.path(host, _OFFSET_FILE).write_bytes(struct.pack("=q", 0))


def install_library(lab: Lab, hosts: Sequence[str], path: str, source: str) -> None:
    """Compile a shared library for each of these hosts. Raises LabError."""
    for host in hosts:
        library = lab.path(host, path)
        library.parent.mkdir(exist_ok=True)
        compiler = ["cc", "-shared", "-fPIC", "-O2", "-x", "c", "-", "-o", str(library), "-ldl"]
        built = subprocess.run(
            compiler, input=source, capture_output=True, text=True, timeout=_BUILD_TIMEOUT_S, check=False
        )
        if built.returncode != 0:
            raise LabError(f"cannot build '{path}': {built.stderr.strip()}")


def jump(lab: Lab, host: str, ahead_s: int) -> None:
    """Set one host's clock ahead of the machine's (or behind, if negative), for all its programs."""
    lab.overwrite(host, _OFFSET_FILE, 0, struct.pack("=q", ahead_s))
