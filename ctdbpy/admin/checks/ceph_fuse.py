# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds mounts of ceph-fuse that use the kernel's page cache, from which nodes can read old data.

The option can come from a file, the command line or Ceph's monitors, so this tests its effect: the kernel
refuses a shared mapping of a FUSE file that bypasses the page cache.

Source: Ceph's src/client/fuse_ll.cc (`fuse_disable_pagecache` sets `direct_io`); Linux' fs/fuse/file.c.
"""

from __future__ import annotations

import mmap
import tempfile
from collections.abc import Iterator
from typing import Final

from ctdbpy.admin.checks.findings import Finding, finding
from ctdbpy.conditions import codes
from ctdbpy.config.schema.mounts import mounts_of_type
from ctdbpy.errors import ProgramError
from ctdbpy.programs import run_forked

KIND: Final = "fuse.ceph-fuse"
_TIMEOUT_S: Final = 10.0


def check_page_cache() -> Iterator[Finding]:
    """A warning for each such mount. A mount that hangs, or that this user cannot write to, is left out."""
    for mount in mounts_of_type(KIND):
        if allows_shared_mapping(mount.mount_point):
            yield finding(codes.CEPH_FUSE_PAGE_CACHE(mount_point=mount.mount_point))


def allows_shared_mapping(directory: str) -> bool:
    """True if a new file there can be mapped. A child process tries it, as the file system may hang."""

    def map_file() -> int:
        with tempfile.TemporaryFile(prefix=".ctdbpy-check-", dir=directory) as file:
            file.truncate(1)
            mmap.mmap(file.fileno(), 1, prot=mmap.PROT_READ).close()
        return 0

    try:
        return run_forked(map_file, timeout_s=_TIMEOUT_S, title="mmap").status == 0
    except ProgramError:
        return False
