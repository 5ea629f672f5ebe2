# SPDX-License-Identifier: GPL-3.0-or-later
"""Whether an export has files of a directory, also if its FSAL does not use this host's mount."""

from __future__ import annotations

import os
from pathlib import PurePosixPath

from ctdbpy.servers.facts.locations import Location
from ctdbpy.servers.facts.nfs_servers import ConfiguredExport
from ctdbpy.servers.storage import locations


def common_directory(export: ConfiguredExport, directory: str | Location) -> tuple[str, str] | None:
    """The top of what both have: its path relative to the export, and relative to the directory.

    None if they have no files in common. Raises ServiceError.
    """
    if not export["is_mounted"] and "location" not in export:
        return None
    exported = Location(*export["location"]) if "location" in export else export["path"]
    is_local = isinstance(exported, str) and isinstance(directory, str)
    one, other = (_locate(each, is_local=is_local) for each in (exported, directory))
    if other.is_within(one):
        return _relative(other, one), "."
    return (".", _relative(one, other)) if one.is_within(other) else None


def _locate(place: str | Location, *, is_local: bool) -> Location:
    if isinstance(place, Location):
        return place
    path = os.path.realpath(place)
    return Location("", "", path) if is_local or not locations.kind_of(path) else locations.locate(path)


def _relative(inner: Location, outer: Location) -> str:
    return str(PurePosixPath("/", inner.path).relative_to(PurePosixPath("/", outer.path)))
