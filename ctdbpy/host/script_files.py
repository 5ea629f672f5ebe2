# SPDX-License-Identifier: GPL-3.0-or-later
"""A directory of event scripts: lists them, and enables them.

Source: common/event_script.c of Samba 4.17.
"""

from __future__ import annotations

import errno
import os
import re
import stat
from dataclasses import dataclass
from pathlib import Path
from typing import Final

SUFFIX: Final = ".script"
#: The event protocol reports a whole directory in one packet, which may have 16 MiB.
SCRIPTS_MAX: Final = 200

_NAME: Final = re.compile(r"[0-9][0-9]\..*\.script", re.DOTALL)
_EXECUTE_BITS: Final = stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH


@dataclass(frozen=True, slots=True)
class Script:
    """A file that is an event script by its name; `name` has no suffix.

    is_missing: it is a link to a file that does not exist. Such a script counts as disabled.
    """

    name: str
    path: Path
    is_enabled: bool
    is_missing: bool = False


def list_scripts(directory: Path) -> tuple[Script, ...]:
    """Return the scripts of a directory, in the order in which they run.

    Raises OSError if the directory cannot be read.
    """
    names = sorted(filter(_NAME.fullmatch, os.listdir(directory)), key=os.fsencode)
    return tuple(_script(directory / name) for name in names[:SCRIPTS_MAX])


def enable_script(directory: Path, name: str, *, is_enabled: bool) -> None:
    """Enable or disable a script: set its permission to execute. Does not follow links to other files.

    Raises OSError: ENOENT if there is no such script, EINVAL if it has no script's name or is not a plain
    file.
    """
    file = name if name.endswith(SUFFIX) and name != SUFFIX else name + SUFFIX
    path = directory / file
    if "/" in file or file not in os.listdir(directory):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
    if not _NAME.fullmatch(file) or not stat.S_ISREG(path.lstat().st_mode):
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), str(path))
    mode = stat.S_IMODE(path.stat().st_mode)
    path.chmod(mode | _EXECUTE_BITS if is_enabled else mode & ~_EXECUTE_BITS)


def is_executable(path: Path) -> bool:
    """Return whether a script may be run. A link to a missing file may not."""
    try:
        return bool(path.stat().st_mode & stat.S_IXUSR)
    except OSError:
        return False


def _script(path: Path) -> Script:
    return Script(path.name.removesuffix(SUFFIX), path, is_executable(path), not os.path.exists(path))
