# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that a directory is the same on all nodes: its file system, its path inside that, and the client.

Each node publishes its shared mounts in one record of ctdb.tdb.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.errors import ServiceError
from ctdbpy.runtime.script_database import Topic
from ctdbpy.servers.facts import compare
from ctdbpy.servers.facts.published import LOCAL, MountFacts, MountSource
from ctdbpy.servers.storage import locations

_MOUNTS: Final = Topic("ctdbpy mounts", MountFacts)


def check(connection: Connection, directories: Collection[str]) -> list[Condition]:
    """Compare these directories with another node's. It touches no file system. Raises CtdbpyError."""
    own = MountFacts(connection.pnn, _observe(directories))
    shared = {at: source for at, source in own.mounts.items() if source.client != LOCAL}
    if not shared and not _MOUNTS.read(connection):
        return []  # A cluster without shared mounts needs no record.
    nodes = _MOUNTS.publish(connection, MountFacts(own.pnn, shared))
    return compare.location_differences(directories, own, nodes)


def _observe(directories: Collection[str]) -> dict[str, MountSource]:
    table = mounts.read_mounts()
    used = {mounts.containing_mount(each, table) for each in directories}
    return {mount.mount_point: _source_of(mount) for mount in used if mount is not None}


def _source_of(mount: mounts.Mount) -> MountSource:
    if mount.is_local:
        return MountSource(LOCAL)
    if locations.kind_of(mount.mount_point):
        with suppress(ServiceError):
            found = locations.locate(mount.mount_point)
            return MountSource(mount.kind, found.name, found.path)
    return MountSource(mount.kind)
