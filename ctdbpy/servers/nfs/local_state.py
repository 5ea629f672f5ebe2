# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's own NFS state: whether it forwards locks, and where its files are."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from ctdbpy.runtime.event import ScriptEvent

FORWARDING_SCRIPT: Final = "61.nlm-forward.script"


def is_forwarding(event: ScriptEvent) -> bool:
    """Whether one lock manager serves all nodes (61.nlm-forward)."""
    return os.access(event.base / "events" / "legacy" / FORWARDING_SCRIPT, os.X_OK)


def state_dir(event: ScriptEvent) -> Path:
    """The directory where 60.nfs keeps files between events."""
    return event.state_dir("60.nfs")
