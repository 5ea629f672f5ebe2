# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that a directory is the same on all nodes: its file system, its path inside that, and the client.

Each node publishes its shared mounts in one record of ctdb.tdb.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import PurePosixPath
from typing import Final, TypedDict

from ctdbpy.client.connection import Connection
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.errors import ServiceError
from ctdbpy.services.runtime import script_database
from ctdbpy.services.storage import locations

_KEY: Final = b"ctdbpy mounts"
#: With these, a node at another site reaches any file system.
_GATEWAYS: Final = ("fuse.ctdbpy-cache", "nfs", "nfs4", "autofs")
LOCAL: Final = "a local disk"


class Mounted(TypedDict):
    """mounts: by mount point, the kind of client, the file system and the path in it; "" if unknown."""

    pnn: int
    mounts: dict[str, list[str]]


def check(connection: Connection, directories: Collection[str]) -> list[Condition]:
    """Compare these directories with another node's. It touches no file system. Raises CtdbpyError."""
    table = mounts.read_mounts()
    used = {mount for each in directories if (mount := mounts.containing_mount(each, table))}
    own = {each.mount_point: _describe(each) for each in used}
    shared = {at: each for at, each in own.items() if each[0] != LOCAL}
    if not (shared or script_database.read(connection, _KEY)):
        return []
    record, _ = script_database.exchange(connection, _KEY, Mounted(pnn=connection.pnn, mounts=shared))
    return list(differences(directories, Mounted(pnn=connection.pnn, mounts=own), record))


def differences(directories: Collection[str], own: Mounted, record: list[Mounted]) -> Iterator[Condition]:
    """One condition for each mount that differs from that of the first node in the record."""
    reported = set()
    for path in sorted(directories):
        at, here = _locate(path, own)
        # A node does not publish its local disks, so it is no reference for them.
        others = (each for each in record if each["pnn"] != own["pnn"] or LOCAL not in here)
        peer, there = next(((e["pnn"], found) for e in others if (found := _locate(path, e)[1])), (0, []))
        is_different = any(a and b and a != b for a, b in zip(here, there, strict=False))
        if is_different and at not in reported and here[0] not in _GATEWAYS and there[0] not in _GATEWAYS:
            reported.add(at)
            ours, theirs = (" ".join(filter(None, each)) for each in (here, there))
            yield codes.LOCATION_DIFFERS(path=path, here=ours, peer=peer, there=theirs)


def _describe(mount: mounts.Mount) -> list[str]:
    if locations.kind_of(mount.mount_point):
        with suppress(ServiceError):
            found = locations.locate(mount.mount_point)
            return [mount.kind, found.name, found.path]
    return [LOCAL if mount.is_local else mount.kind, "", ""]


def _locate(text: str, node: Mounted) -> tuple[str, list[str]]:
    path = PurePosixPath(text)
    for at in map(str, (path, *path.parents)):
        if at in node["mounts"]:
            kind, name, inner = node["mounts"][at]
            return at, [kind, name, inner and str(inner / path.relative_to(at))]
    return "", []
