# SPDX-License-Identifier: GPL-3.0-or-later
"""The snapshots of managed shares and exports: by their schedules, and by command.

`monitor` starts a process for the schedules about once a minute, because the file system may hang. The next
`monitor` reports what has gone wrong.
"""

from __future__ import annotations

import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.conditions import codes
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.services.runtime import checks, commands, state, supervisor
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.wire.controls import Control

EVENT: Final = "snapshots"
_INTERVAL_S: Final = 60


def follow(event: ScriptEvent, *, is_needed: bool) -> None:
    """Tell `monitor` whether this node has shares with a schedule. A new one gets its first snapshot now."""
    if is_needed:
        state.mark(_wanted_file(event))
        commands.spawn_event("nas", EVENT)
    else:
        state.delete(_wanted_file(event))


def monitor(event: ScriptEvent) -> None:
    """Report the last run's first error, and start the next run if it is time."""
    if not _wanted_file(event).exists():
        return
    last = state.read_dict(_result_file(event))
    for share, error in list(last.get("errors", {}).items())[:1]:
        event.conditions.append(codes.SNAPSHOT_FAILED(share=share, error=error))
    for share, name in list(last.get("future", {}).items())[:1]:
        event.conditions.append(codes.SNAPSHOT_IN_FUTURE(share=share, snapshot=name))
    is_recent = "at_s" in last and 0 <= time.monotonic() - last["at_s"] < _INTERVAL_S
    if not is_recent and not checks.is_locked(_lock_file(event)):
        commands.spawn_event("nas", EVENT)


def run(event: ScriptEvent) -> None:
    """Follow the schedule of each share and export."""
    # Imported here, so that a health check does not pay for them.
    from ctdbpy.services.nas import store
    from ctdbpy.services.nas.entries import Export, Share, key_of
    from ctdbpy.services.storage import snapshot_schedule, snapshots

    errors, future = {}, {}
    with suppress(BlockingIOError), checks.locked(_lock_file(event), blocking=False):
        # A node that is out of service may have an old schedule, and would delete too much.
        if not store.is_current(event):
            return
        document, now = store.read(event), _cluster_time(event)
        # Snapshots belong to a directory, which several entries may serve.
        by_path: dict[str, list[Share | Export]] = {}
        for share in document.with_directories():
            by_path.setdefault(share.path, []).append(share)
        for path, shares in by_path.items():
            scheduled = [each for each in shares if each.snapshots]
            if scheduled and all(document.entries[key_of(each)].is_settled for each in shares):
                subject = scheduled[0].name if isinstance(scheduled[0], Share) else path
                try:
                    schedule = snapshot_schedule.merge([each.snapshots for each in scheduled])
                    for name in snapshots.follow_schedule(path, schedule, now)[:1]:
                        future[subject] = f"{path}/{snapshots.DIRECTORY}/{name}"
                except CtdbpyError as error:
                    errors[subject] = str(error)
        before = state.read_dict(_result_file(event)).get("errors", {})
        state.write(_result_file(event), {"at_s": time.monotonic(), "errors": errors, "future": future})
        if errors != before:
            supervisor.request_check(event)


@action("snapshots.take", script="00.ctdb")
def take(event: ScriptEvent, *, share: str) -> str:
    """Take a snapshot of a share, or of the export with this path, now. Returns its time."""
    from ctdbpy.services.nas import store
    from ctdbpy.services.nas.entries import Export, Share
    from ctdbpy.services.storage import snapshot_schedule, snapshots

    document, now = store.read(event), _cluster_time(event)
    found = document.find(Share(share, "")) or document.find(Export(share, []))
    if isinstance(found, Share) and found.client:
        raise ServiceError(
            f"cannot take a snapshot of {share!r}: that needs a mount, and it uses vfs_{found.client}"
        )
    if found is None or not found.snapshots:
        raise ServiceError(f"cannot take a snapshot of {share!r}: give it a schedule first, with --snapshots")
    schedules = [each.snapshots for each in document.with_directories() if each.path == found.path]
    snapshots.take(found.path, snapshot_schedule.merge(schedules), now)
    return now.strftime("%Y-%m-%d %H:%M:%S UTC")


def _cluster_time(event: ScriptEvent) -> datetime:
    """The median of the nodes' clocks; of two, the earlier. A node that is ahead would delete too much."""
    from ctdbpy.services.nas import store

    with store.connect(event) as connection:
        answers = connection.ask_each(Control.UPTIME, nodes=connected(Cluster(connection).nodes()))
    clocks_s = sorted(each.now.time_s for each in answers.values()) or [time.time()]
    return datetime.fromtimestamp(clocks_s[(len(clocks_s) - 1) // 2], UTC)


def _wanted_file(event: ScriptEvent) -> Path:
    return event.state_dir("nas") / "snapshots.wanted"


def _lock_file(event: ScriptEvent) -> Path:
    return event.state_dir("nas") / "snapshots.lock"


def _result_file(event: ScriptEvent) -> Path:
    return event.state_dir("nas") / "snapshots"
