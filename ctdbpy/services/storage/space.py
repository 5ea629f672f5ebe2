# SPDX-License-Identifier: GPL-3.0-or-later
"""The size and the free space of the file systems below shares and exports."""

from __future__ import annotations

import os
from typing import Final, TypedDict

from ctdbpy.errors import ServiceError
from ctdbpy.services.runtime import directories
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent

_TIMEOUT_S: Final = 5.0


class Space(TypedDict):
    """`free_bytes` leaves out what is reserved for root. With an `error`, the sizes are 0."""

    size_bytes: int
    free_bytes: int
    is_read_only: bool
    error: str


@action("space.measure", script="00.ctdb", needs_trust=False)
def measure(event: ScriptEvent, *, paths: list[str]) -> list[Space]:
    """Measure each directory. Raises ServiceError if a file system hangs."""
    state = event.state_dir("space")
    try:
        results = directories.probe_in_child(paths, _statvfs, state=state, timeout_s=_TIMEOUT_S)
    except TimeoutError as error:
        raise ServiceError(f"cannot reach '{directories.last_probed(state)}': {error}") from None
    return [
        Space(size_bytes=0, free_bytes=0, is_read_only=False, error=str(result.strerror))
        if isinstance(result, OSError)
        else result
        for result in results
    ]


def _statvfs(path: str) -> Space:
    status = os.statvfs(f"{path}/.")
    return Space(
        size_bytes=status.f_blocks * status.f_frsize,
        free_bytes=status.f_bavail * status.f_frsize,
        is_read_only=bool(status.f_flag & os.ST_RDONLY),
        error="",
    )
