# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads the file with the cluster keys. Nothing of its text appears in an error."""

from __future__ import annotations

import os
import stat
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.files import FILE_BYTES_MAX, check_symlink, decode_text
from ctdbpy.errors import ConfigError
from ctdbpy.wire.cluster_keys import ClusterKey, parse_keys

MODE: Final = 0o400


def read_keys(path: Path) -> tuple[ClusterKey, ...]:
    """Return the keys, none if the file does not exist.

    Raises ConfigError if the file cannot be read, or if another user than root may have read or written it.
    """
    try:
        # O_NONBLOCK: a pipe with this name must not block the daemon.
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except FileNotFoundError:
        check_symlink(path)
        return ()
    except OSError as error:
        raise ConfigError(f"cannot read '{path}': {error.strerror}; copy it from another node") from error
    try:
        # Before `open`, which refuses directories with an error of its own.
        _check_permissions(os.fstat(descriptor), path)
    except ConfigError:
        os.close(descriptor)
        raise
    with open(descriptor, "rb") as file:
        try:
            data = file.read(FILE_BYTES_MAX)
        except OSError as error:
            raise ConfigError(f"cannot read '{path}': {error.strerror}; copy it from another node") from error
    return parse_keys(decode_text(data, str(path), is_secret=True), str(path))


def _check_permissions(status: os.stat_result, path: Path) -> None:
    if not stat.S_ISREG(status.st_mode):
        raise ConfigError(
            f"cannot use '{path}': it is not a file; remove it, and copy the file from another node"
        )
    mode = stat.S_IMODE(status.st_mode)
    # In tests the daemon may belong to another user.
    if status.st_uid not in (0, os.geteuid()):
        problem, repair = (
            f"it belongs to user {status.st_uid}, not to root",
            f"chown 0:0 {path} && chmod 0400 {path}",
        )
    elif mode != MODE:
        problem, repair = f"its mode is {mode:04o}, not 0400", f"chmod 0400 {path}"
    else:
        return
    raise ConfigError(f"cannot use '{path}': {problem}; run '{repair}'")
