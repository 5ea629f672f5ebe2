# SPDX-License-Identifier: GPL-3.0-or-later
"""Creates the directory of the cluster lock when the daemon starts, if it is missing."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import configured
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage.acls import ACCESS_XATTR
from ctdbpy.servers.storage.shared_directory import attribute

#: That of the default lock. Any other directory may have files of users, too.
_OWN_NAME: Final = ".ctdb"


def run(node: Node, event: Event) -> None:
    """Handle an event. Raises ServiceError."""
    if event.name != "init":
        return
    lock = configured.settings(node).lock
    # The lock is a program ("!…"), which needs no directory from here.
    if not lock or lock.startswith("!"):
        return
    directory = Path(lock).parent
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if directory.name == _OWN_NAME and attribute(str(directory), ACCESS_XATTR):
            directory.chmod(0o700)  # A grant of an earlier release has let users delete the lock.
    except OSError as error:
        raise ServiceError(
            f"cannot make the directory '{directory}' of the cluster lock: {error.strerror}; "
            "is its file system mounted?"
        ) from None
