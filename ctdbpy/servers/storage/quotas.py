# SPDX-License-Identifier: GPL-3.0-or-later
"""Limits the size of a directory on CephFS or GlusterFS.

Source: Ceph's doc/cephfs/quota.rst, and gluster(8).
"""

from __future__ import annotations

import errno
import os
import shutil
from contextlib import suppress
from functools import cache
from typing import Final

from ctdbpy.config.schema.storage import CEPHFS, GLUSTERFS
from ctdbpy.errors import ServiceError
from ctdbpy.programs import ProgramResult
from ctdbpy.runtime import commands
from ctdbpy.servers.storage import locations

MAX_BYTES: Final = "ceph.quota.max_bytes"
_TIMEOUT_S: Final = 60
CEPH_RIGHTS: Final = "the mount's Ceph user needs the rights 'rwps'; see 'ceph auth caps'"


def require(path: str, scratch: str) -> None:
    """Raise ServiceError unless a directory can get a quota. scratch: an empty one on its file system."""
    kind = locations.kind_of(path)
    if kind == CEPHFS:
        store(scratch, 1 << 30)
    elif kind == GLUSTERFS:
        _require_enabled(locations.locate(path).name)
    else:
        raise ServiceError("a quota needs CephFS or GlusterFS")


def store(path: str, limit_bytes: int) -> None:
    """Set a directory's quota. 0 removes it. Raises ServiceError; may hang."""
    if locations.kind_of(path) == GLUSTERFS:
        place = locations.locate(path)
        words = ["limit-usage", place.path, str(limit_bytes)] if limit_bytes else ["remove", place.path]
        result = _gluster("quota", place.name, *words)
        if result.status and "Limit not set" not in result.output + result.errors:
            raise ServiceError(f"cannot set the quota: {result.last_line}")
        return
    try:
        os.setxattr(path, MAX_BYTES, str(limit_bytes).encode(), follow_symlinks=False)
    except OSError as error:
        reason = CEPH_RIGHTS if error.errno in (errno.EACCES, errno.EPERM) else error.strerror
        raise ServiceError(f"cannot set the quota: {reason}") from None


def read(path: str) -> tuple[int, int] | None:
    """The limit and the usage in bytes, if a directory has a quota of CephFS. May hang.

    GlusterFS needs no such function, because it reports a quota as the size of the file system.
    """
    with suppress(OSError, ValueError):
        if limit_bytes := int(os.getxattr(path, MAX_BYTES)):
            return limit_bytes, int(os.getxattr(path, "ceph.dir.rbytes"))
    return None


@cache
def _require_enabled(volume: str) -> None:
    result = _gluster("info", volume) if shutil.which("gluster") else None
    if result is None or result.status:
        raise ServiceError("a quota on GlusterFS needs nodes that run glusterd in the volume's pool")
    # Enabling it crawls the whole volume, so that is the administrator's decision.
    if "features.quota: on" not in result.output:
        raise ServiceError(f"quotas are off for this volume: run 'gluster volume quota {volume} enable'")


def _gluster(*words: str) -> ProgramResult:
    return commands.run(["gluster", "--mode=script", "volume", *words], timeout_s=_TIMEOUT_S, check=False)
