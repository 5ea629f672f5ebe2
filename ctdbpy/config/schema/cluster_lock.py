# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks the cluster lock setting: the full path of a file, or `!` and a program, or none.

Upstream takes any text as a file name, relative to its daemon's working directory. So `none`, a path in
quotes or one without its first slash creates a file on the node's own disk. Such a lock stops no other node.
"""

from __future__ import annotations

import os
import shutil
from typing import Final

from ctdbpy.config.parsing.values import InvalidValue, ParseContext
from ctdbpy.config.schema.mounts import Mount, mount_of

#: Words that mean that there is no lock.
NO_LOCK: Final = frozenset({"none", "null", "no", "off", "false", "~"})
_QUOTES: Final = "\"'`\u2018\u2019\u201a\u201b\u201c\u201d\u201e\u201f\u00ab\u00bb"


def read_lock(text: str, context: ParseContext) -> str:
    """Parse the setting. Returns "" for no lock.

    A relative path is relative to the root directory, as for upstream's daemon when it runs as a service.
    Raises InvalidValue if such a path is on a disk that only this host can see.
    """
    if text.lower() in NO_LOCK:
        return ""
    if text[0] in _QUOTES:
        raise InvalidValue(f"the quote {text[0]} would be part of the name; write the path without it")
    if text.startswith("!"):
        if not text[1:].strip():
            raise InvalidValue("there is no program after the '!'")
        return text
    if text.startswith("/"):
        return text
    path = f"/{text}"
    mount = local_mount_of(path)
    if mount is not None:
        raise InvalidValue(
            f"it does not begin with '/', so it is the file '{path}' on a disk of this host ({mount}), which "
            "other nodes cannot see; write the full path of a file on the cluster file system, or 'none'"
        )
    context.warn(f"does not begin with '/', so it is the file '{path}'; write the full path")
    return path


def read_deprecated_lock(text: str, context: ParseContext) -> str:
    """Parse the setting under its old name, with a warning."""
    context.warn("is the old name; write 'cluster lock'")
    return read_lock(text, context)


def local_mount_of(lock: str) -> Mount | None:
    """The file system of a lock file if certainly only this host can see it. None for a program."""
    mount = None if not lock or lock.startswith("!") else mount_of(lock)
    return mount if mount is not None and mount.is_local else None


def lock_problem(lock: str) -> str:
    """Why this host can never take the lock, "" if no reason is known."""
    if lock.startswith("!"):
        program = lock[1:].split()[0]
        if shutil.which(program) is not None:
            return ""
        what = (
            "is not executable; run chmod +x on it" if os.path.isfile(program) else "is not there; install it"
        )
        return f"its program '{program}' {what}, or name another"
    if lock.endswith("/") or (local_mount_of(lock) is not None and os.path.isdir(lock)):
        return f"'{lock}' is a directory; name a file in it"
    return ""
