# SPDX-License-Identifier: GPL-3.0-or-later
"""A restored cluster notes its counters on its file systems, so that a later restore goes beyond them.

Otherwise a second restore of one backup would give out the same ids as the first. Ids matter only while the
files that have them exist, and so does the note. It is an extended attribute of the mount point that only
root can see.

The restore itself only reads it, because hosts that are restored one by one have to get the same databases.
"""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

from ctdbpy.backup import counters
from ctdbpy.backup.counters import Counters
from ctdbpy.backup.subject import NOTE_COUNTERS, RESTORED
from ctdbpy.client import local_copies
from ctdbpy.client.connection import Connection
from ctdbpy.config.schema import mounts
from ctdbpy.errors import CheckError
from ctdbpy.nas import store
from ctdbpy.runtime import jobs
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage import share_database

log = logging.getLogger(__name__)

_XATTR: Final = "trusted.ctdbpy.counters"


def run(node: Node, _event: Event) -> None:
    """Handle `monitor` on a node that was restored, and has not noted the counters yet."""
    jobs.follow(node, NOTE_COUNTERS)


def note_after_restore(node: Node) -> None:
    """The job. It is repeated while a served directory is missing. Raises CtdbpyError."""
    with node.connect() as connection:
        directories = served_by(connection)
        for problem in note(directories, in_use(connection, counters.DATABASES)):
            log.warning("%s", problem)
    if all(map(os.path.isdir, directories)):
        RESTORED.delete(node)


def served_by(connection: Connection) -> list[str]:
    """The directories of the running cluster's shares, exports and LUNs. Raises CtdbpyError."""
    return list(store.decode(_fetch_of(connection, share_database.DATABASE)).needs().directories)


def in_use(connection: Connection, databases: Collection[str]) -> Counters:
    """The counters of the running cluster, except those of a damaged record. Raises ClientError."""
    found: dict[str, int] = {}
    for database in databases:
        with suppress(CheckError):
            found |= counters.read(database, _fetch_of(connection, database))
    return found


def read(directories: Collection[str]) -> Counters:
    """The highest counters on the file systems of these directories, and on all cluster file systems."""
    return counters.highest(*map(_read_at, _mount_points(directories)))


def note(directories: Collection[str], reached: Counters) -> list[str]:
    """Note the counters on the same file systems. Returns a warning for each that does not take them."""
    problems = []
    for mount_point in _mount_points(directories):
        text = json.dumps(counters.highest(_read_at(mount_point), reached))
        try:
            os.setxattr(mount_point, _XATTR, text.encode())
        except OSError as error:
            problems.append(
                f"cannot note the counters of ids at '{mount_point}': {error.strerror}; make a new backup, "
                "because a second restore of the old one could give out the same ids again"
            )
    return problems


def _fetch_of(connection: Connection, database: str) -> Callable[[bytes], bytes]:
    values = local_copies.read(connection, database)
    return lambda key: values.get(key, b"")


def _mount_points(directories: Collection[str]) -> list[str]:
    table = mounts.read_mounts()
    found = set(mounts.cluster_mounts())
    for directory in filter(os.path.isdir, directories):
        if mount := mounts.containing_mount(directory, table):
            found.add(mount.mount_point)
    return sorted(found)


def _read_at(mount_point: str) -> Counters:
    """Empty if there is no such note."""
    with suppress(OSError, ValueError, TypeError, AttributeError):
        return {name: int(number) for name, number in json.loads(os.getxattr(mount_point, _XATTR)).items()}
    return {}
