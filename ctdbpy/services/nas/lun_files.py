# SPDX-License-Identifier: GPL-3.0-or-later
"""The files of managed LUNs. Functions raise CtdbpyError and OSError, and may hang."""

from __future__ import annotations

import os
import re
import secrets
import stat
from contextlib import ExitStack, suppress
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.services.nas.entries import Lun
from ctdbpy.services.nas.planning.facts import FileFacts
from ctdbpy.services.runtime import commands
from ctdbpy.services.storage import shared_directory

#: With this attribute, a file keeps its identity in a cluster that is built again from a nas.yaml without it.
_IDENTIFIER_XATTR: Final = "user.ctdbpy.identifier"
_ALLOCATE_TIMEOUT_S: Final = 30


def inspect(path: str) -> FileFacts | None:
    """None if there is nothing at this path."""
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
        if not lun.sparse:
            # Not posix_fallocate: where the file system cannot allocate, it writes to each block for hours.
            argv = ["fallocate", "--length", str(lun.size), part]
            result = commands.run(argv, timeout_s=_ALLOCATE_TIMEOUT_S, check=False, environ={"LC_ALL": "C"})
            if result.status and "not supported" not in result.errors:
                raise ServiceError(f"cannot create {lun.file!r}: {result.last_line}")
        os.truncate(file, lun.size)
        with suppress(OSError):  # The file system may have no attributes.
            os.setxattr(file, _IDENTIFIER_XATTR, lun.identifier.encode())
        os.fsync(file)
        os.link(part, lun.file)
