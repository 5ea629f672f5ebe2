# SPDX-License-Identifier: GPL-3.0-or-later
"""The snapshots of managed shares and exports: by their schedules, and by command."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from typing import TypedDict

from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.nas import store
from ctdbpy.nas.core.value import ServedDirectory
from ctdbpy.nas.entries import Export, Share
from ctdbpy.nas.subject import FOLLOW_SNAPSHOT_SCHEDULES
from ctdbpy.runtime import jobs
from ctdbpy.runtime.declarations import Outcome
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage import snapshot_schedule, snapshots
from ctdbpy.wire.controls import Control


class Listing(TypedDict):
    """directory: where the snapshots lie. reason: why there can be none."""

    directory: str
    schedule: str
    reason: str
    snapshots: list[snapshots.Listed]


def follow(node: Node, *, is_needed: bool) -> None:
    """Give a new schedule its first snapshot now. is_needed: this node serves an entry with a schedule."""
    if is_needed:
        jobs.trigger(node, FOLLOW_SNAPSHOT_SCHEDULES)


def follow_schedules(node: Node) -> Outcome:
    """Take and delete snapshots by the schedule of each share and export. Reports one problem of a kind."""
    try:
        # A node that is out of service may have an old schedule, and would delete too much.
        if not store.is_current(node):
            return Outcome(None, needs_retry=True)
        by_path = _scheduled_entries(node)
        if not by_path:
            return Outcome()
        now = _cluster_time(node)
    except CtdbpyError:
        # The cluster recovers, or the reconciler reports why the desired state cannot be read.
        return Outcome(None, needs_retry=True)

    failed: list[Condition] = []
    in_future: list[Condition] = []
    for path, scheduled in by_path.items():
        subject = scheduled[0].label
        try:
            schedule = snapshot_schedule.merge([each.snapshots for each in scheduled])
            for name in snapshots.follow_schedule(path, schedule, now):
                snapshot = f"{path}/{snapshot_schedule.DIRECTORY}/{name}"
                in_future.append(codes.SNAPSHOT_IN_FUTURE(share=subject, snapshot=snapshot))
        except CtdbpyError as error:
            failed.append(codes.SNAPSHOT_FAILED(share=subject, error=str(error)))
    return Outcome(failed[:1] + in_future[:1])


def _scheduled_entries(node: Node) -> dict[str, list[ServedDirectory]]:
    """The entries that have a schedule, by directory. Empty if this node serves none of them."""
    document = store.read(node)
    served = document.with_directories()
    scripts = {each.script for each in served if each.snapshots}
    if not any(map(node.is_enabled, scripts)):
        return {}
    # Snapshots belong to a directory, which several entries may serve.
    changing = {each.path for each in served if not document.entries[each.key].is_settled}
    by_path: dict[str, list[ServedDirectory]] = {}
    for each in served:
        if each.snapshots and each.path not in changing:
            by_path.setdefault(each.path, []).append(each)
    return by_path


def take(node: Node, *, share: str) -> str:
    """Take a snapshot of a share, or of the export with this path, now. Returns its time."""
    document, now = store.read(node), _cluster_time(node)
    found = document.get(Share, share) or document.get(Export, share)
    if found is not None and found.client:
        raise ServiceError(
            f"cannot take a snapshot of {share!r}: that needs a mount, and it uses vfs_{found.client}"
        )
    if found is None or not found.snapshots:
        raise ServiceError(f"cannot take a snapshot of {share!r}: give it a schedule first, with --snapshots")
    schedules = [each.snapshots for each in document.with_directories() if each.path == found.path]
    snapshots.take(found.path, snapshot_schedule.merge(schedules), now)
    return now.strftime("%Y-%m-%d %H:%M:%S UTC")


def list_(node: Node, *, share: str, path: str) -> Listing | None:
    """The snapshots of a managed share, or of an export. None if there is no such entry."""
    document = store.read(node)
    found = document.get(Share, share) if share else document.get(Export, path)
    if found is None:
        return None
    schedules = [each.snapshots for each in document.with_directories() if each.path == found.path]
    schedule = snapshot_schedule.merge(schedules)
    if found.client:
        reason = f"snapshots need a mount, and this share uses vfs_{found.client}"
    else:
        reason = snapshots.why_unsupported(found.path)
    listed = [] if reason else snapshots.describe(found.path, schedule)
    directory = f"{found.path}/{snapshot_schedule.DIRECTORY}"
    return Listing(directory=directory, schedule=schedule, reason=reason, snapshots=listed)


def _cluster_time(node: Node) -> datetime:
    """The median of the nodes' clocks; of two, the earlier. A node that is ahead would delete too much."""
    with store.connect(node) as connection:
        answers = connection.ask_each(Control.UPTIME, nodes=connected(Cluster(connection).nodes()))
    clocks_s = sorted(each.now.time_s for each in answers.values()) or [time.time()]
    return datetime.fromtimestamp(clocks_s[(len(clocks_s) - 1) // 2], UTC)
