# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that either ctdbpyd or Pacemaker decides to fence a lost node, but never both."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from ctdbpy.admin.configuration.comparison import Finding, error
from ctdbpy.config.schema.fence_devices import FenceDevice, Kind, Levels

WAITS: Final = "ctdb_wait_for_pacemaker"
FENCES: Final = "ctdb_fence_with_pacemaker"
#: Pacemaker's configuration. It exists once Pacemaker has run on this host.
_STORED: Final = Path("/var/lib/pacemaker/cib/cib.xml")
_LIMIT_S: Final = 10.0


def pacemaker_decides() -> bool | None:
    """Whether Pacemaker fences lost nodes itself. None if it does not run on this host."""
    program = shutil.which("crm_attribute")
    if program is None or not _STORED.exists():
        return None
    argv = [program, "--type", "crm_config", "--name", "stonith-enabled", "--query", "--quiet"]
    try:
        asked = subprocess.run([*argv, "--default", "true"], capture_output=True, text=True, timeout=_LIMIT_S)
    except (OSError, subprocess.TimeoutExpired):
        return None
    return asked.stdout.strip().lower() not in ("false", "no", "off", "0") if asked.returncode == 0 else None


def fence_deciders(
    fences: Iterable[tuple[int, Levels]], decides: bool | None
) -> tuple[list[Finding], list[str]]:
    """Errors, and a note that names the side that decides. `stonith_enabled` is None without Pacemaker."""
    devices = [device for _pnn, levels in fences for level in levels for device in level]
    waiting = [device for device in devices if _is(device, WAITS)]
    others = [device for device in devices if not _is(device, WAITS)]
    if decides is None:
        if waiting or any(_is(device, FENCES) for device in others):
            where = (waiting or others)[0].target
            return [error(f"fence: '{where}' needs Pacemaker, which does not run on this host")], []
        return [], ["ctdbpyd decides which nodes are fenced"] if devices else []
    if waiting and not decides:
        text = (
            f"fence: '{waiting[0].target}' waits for Pacemaker, which fences no nodes (stonith-enabled=false)"
        )
        return [error(f"{text}: use {FENCES}, or enable fencing in Pacemaker")], []
    if others and decides:
        both = f"both Pacemaker and ctdbpyd decide which nodes are fenced, the latter by '{others[0].title}'"
        return [
            error(f"fence: {both}: use {WAITS} for every node, or set stonith-enabled=false in Pacemaker")
        ], []
    if decides:
        if waiting:
            return [], ["Pacemaker decides which nodes are fenced, and ctdbpyd waits for it"]
        return [], [f"Pacemaker decides which nodes are fenced. ctdbpyd does not wait for it: {WAITS} does"]
    return [], ["ctdbpyd decides which nodes are fenced"] if devices else [
        "neither Pacemaker nor ctdbpyd fences nodes"
    ]


def _is(device: FenceDevice, program: str) -> bool:
    return device.kind is Kind.COMMAND and os.path.basename(device.target.split()[0]) == program
