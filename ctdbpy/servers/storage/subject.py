# SPDX-License-Identifier: GPL-3.0-or-later
"""The file systems below the servers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Job, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.servers.storage import (
        availability,
        bricks,
        mount_watcher,
        multipath,
        reclock,
        shared_directory,
        space,
    )
else:
    availability, bricks, mount_watcher, multipath, reclock, shared_directory, space = lazy_import(
        "ctdbpy.servers.storage",
        "availability",
        "bricks",
        "mount_watcher",
        "multipath",
        "reclock",
        "shared_directory",
        "space",
    )


RECLOCK_SERVICE: Final = Service("reclock", lambda: reclock.run)
MULTIPATH_SERVICE: Final = Service("multipath", lambda: multipath.run, tolerates_check_errors=True)

WATCH_MOUNTS: Final = Job("watch-mounts", lambda: mount_watcher.watch, timeout_s=None, is_essential=True)

LIST_FAILED_DIRECTORIES: Final = Action(
    "availability.failed", lambda: availability.list_failed, needs_trust=False
)
INSPECT_BRICKS: Final = Action("bricks.inspect", lambda: bricks.inspect, needs_trust=False)
MEASURE_SPACE: Final = Action("space.measure", lambda: space.measure, needs_trust=False)
