# SPDX-License-Identifier: GPL-3.0-or-later
"""The snapshots of shares and exports."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import PurePosixPath

from ctdbpy.admin.commands.answers import Answer, format_timestamp
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.nas.change import run_here
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import InvalidArgument, NotFound
from ctdbpy.nas.subject import LIST_SNAPSHOTS


@dataclass(frozen=True, slots=True)
class Snapshot(Answer):
    """A snapshot of a directory.

    Attributes:
        at: When it was taken, if the file system tells.
        kind: `scheduled` (the schedule keeps it), `manual` (taken by a command), `other` (made without
            ctdbpy), or `inherited` (that of a directory above). Only the first two are Previous Versions.
        path: Where its files are, on the nodes.
    """

    name: str
    at: str | None
    kind: str
    path: str


@dataclass(frozen=True, slots=True)
class SnapshotList(Answer):
    """The snapshots of a share or an export, the newest first.

    Attributes:
        schedule: How many are kept, as in `hourly=24,daily=7`. Empty without a schedule.
        reason: Why it can have no snapshots. Empty if it can.
    """

    snapshots: tuple[Snapshot, ...]
    schedule: str = ""
    reason: str = ""


@command("Snapshots", Role.VIEW)
def list_(cluster: Cluster, *, path: str = "", share: str = "") -> SnapshotList:
    """Show the snapshots of a share or an export, the newest first.

    Args:
        path: The directory of an export.
        share: The name of a share.
    """
    if bool(path) == bool(share):
        raise InvalidArgument("cannot list snapshots: give either a share or the directory of an export")
    path = path and str(PurePosixPath(path))
    found = run_here(cluster, LIST_SNAPSHOTS, share=share, path=path)
    if found is None:
        what = f"share {share!r}" if share else f"export {path!r}"
        raise NotFound(f"cannot find the {what}; if it was made by hand, adopt it first")
    snapshots = []
    for name, time_s, kind in found["snapshots"]:
        at = None if time_s is None else format_timestamp(round(time_s * 1e6))
        snapshots.append(Snapshot(name, at, kind, f"{found['directory']}/{name}"))
    return SnapshotList(tuple(snapshots), found["schedule"], found["reason"])
