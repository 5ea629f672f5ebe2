# SPDX-License-Identifier: GPL-3.0-or-later
"""Creates the directory of the cluster lock when the daemon starts, if it is missing."""

from __future__ import annotations

from pathlib import Path

from ctdbpy.errors import ServiceError
from ctdbpy.services.runtime import configured
from ctdbpy.services.runtime.event import ScriptEvent


def run(event: ScriptEvent) -> None:
    """Handle an event. Raises ServiceError."""
    if event.name != "init":
        return
    lock = configured.settings(event).lock
    # The lock is a program ("!…"), which needs no directory from here.
    if not lock or lock.startswith("!"):
        return
    directory = Path(lock).parent
    try:
        directory.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ServiceError(
            f"cannot make the directory '{directory}' of the cluster lock: {error.strerror}; "
            "is its file system mounted?"
        ) from None
