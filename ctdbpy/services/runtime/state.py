# SPDX-License-Identifier: GPL-3.0-or-later
"""Small JSON files in which scripts keep state between events. Each is written atomically."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from ctdbpy.errors import CheckError
from ctdbpy.host.files.atomic import rename_durably
from ctdbpy.services.runtime.event import ScriptEvent

#: 00.ctdb keeps this directory when the daemon starts, and deletes all other state.
PERSISTENT_DIR: Final = "lasting"
#: In it, on a member of a domain: "member" is the cluster's name in DNS.
DOMAIN_FILE: Final = "domain.json"


def read(path: Path) -> Any:
    """The value in a file; None if there is no file, or if it cannot be read."""
    try:
        return json.loads(path.read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return None


def read_dict(path: Path) -> dict[str, Any]:
    """The dictionary in a file; empty if there is none."""
    found = read(path)
    return found if isinstance(found, dict) else {}


def write(path: Path, value: object) -> None:
    """Write a value to a file. Raises CheckError."""
    temporary = path.with_name(f"{path.name}.{os.getpid()}")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        temporary.write_text(json.dumps(value), encoding="utf-8")
        if path.parent.name == PERSISTENT_DIR:
            rename_durably(temporary, path)
        else:
            # No fsync needed: after a power failure 00.ctdb deletes these files anyway.
            temporary.rename(path)
    except OSError as error:
        raise CheckError(f"cannot write '{path}': {error.strerror}") from None


def mark(path: Path) -> None:
    """Create an empty file, unless it exists. A failure is ignored.

    XFS has no new inode on a full disk, but still makes a hard link to a lock file in the same directory.
    """
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.touch()
    except OSError:
        with suppress(OSError, StopIteration):
            os.link(next(path.parent.glob("*.lock")), path)


def delete(path: Path) -> None:
    """Delete a file, if it exists."""
    path.unlink(missing_ok=True)


def persistent_path(event: ScriptEvent, name: str) -> Path:
    """The path of a file that survives a restart of the daemon."""
    return event.state / PERSISTENT_DIR / name
