# SPDX-License-Identifier: GPL-3.0-or-later
"""The files of managed LUNs. Functions raise CtdbpyError and OSError, and may hang."""

from __future__ import annotations

import os
import re
import secrets
import stat
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.nas.core.facts import FileFacts
from ctdbpy.nas.entries import Lun
from ctdbpy.runtime import commands
from ctdbpy.servers.storage import shared_directory

#: With this attribute, a file keeps its identity in a cluster that is built again from a nas.yaml without it.
_IDENTIFIER_XATTR: Final = "user.ctdbpy.identifier"
_ALLOCATE_TIMEOUT_S: Final = 30


def inspect(path: str) -> FileFacts | None:
    """Describe what lies at this path. None if there is nothing."""
    shared_directory.require_servable(path)
    try:
        status = os.lstat(path)
    except FileNotFoundError:
        return None
    stored = shared_directory.attribute(path, _IDENTIFIER_XATTR)
    identifier = stored.decode() if re.fullmatch(rb"6[0-9a-f]{31}", stored) else ""
    return FileFacts(status.st_size, stat.S_ISREG(status.st_mode), identifier)


def create(lun: Lun) -> None:
    """Create the file, unless it exists. It appears with its full size, or not at all."""
    if os.path.lexists(lun.file):
        return
    parent, name = os.path.split(lun.file)
    part = f"{parent}/.{name}.{secrets.token_hex(4)}.part"
    with ExitStack() as stack:
        file = os.open(part, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
        stack.callback(os.unlink, part)
        stack.callback(os.close, file)
        _allocate(lun, part, 0)
        os.truncate(file, lun.size)
        with suppress(OSError):  # The file system may have no attributes.
            os.setxattr(file, _IDENTIFIER_XATTR, lun.identifier.encode())
        os.fsync(file)
        os.link(part, lun.file)


def grow(lun: Lun) -> None:
    """Extend the file to the LUN's size. This touches no byte that tgtd may be writing."""
    with open(os.open(lun.file, os.O_RDWR | os.O_NOFOLLOW), "r+b", buffering=0) as file:
        size = os.fstat(file.fileno()).st_size
        if size < lun.size:
            _allocate(lun, lun.file, size)
        # If that took long, another node may have done this step, and a later one.
        if os.fstat(file.fileno()).st_size < lun.size:
            file.truncate(lun.size)
            os.fsync(file)


def reserve(lun: Lun) -> None:
    """Reserve the space of a file that was copied with holes."""
    _allocate(replace(lun, size=os.stat(lun.file).st_size), lun.file, 0)


def _allocate(lun: Lun, path: str, offset: int) -> None:
    """Reserve the space from an offset on. A file in use keeps its size, in case the space runs out."""
    if lun.sparse:
        return
    # Not posix_fallocate: where the file system cannot allocate, it writes to each block for hours.
    argv = ["fallocate", f"--offset={offset}", f"--length={lun.size - offset}"]
    if offset:
        argv.append("--keep-size")
    result = commands.run([*argv, path], timeout_s=_ALLOCATE_TIMEOUT_S, check=False, environ={"LC_ALL": "C"})
    if result.status and not re.search("not supported|unsupported", result.errors):
        raise ServiceError(f"cannot {'grow' if offset else 'create'} {lun.file!r}: {result.last_line}")
