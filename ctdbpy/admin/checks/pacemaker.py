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
from ctdbpy.config.schema.fence_devices import FenceDevice, FenceKind, FenceLevels

WAIT_PROGRAM: Final = "ctdb_wait_for_pacemaker"
FENCE_PROGRAM: Final = "ctdb_fence_with_pacemaker"
#: Pacemaker's configuration. It exists once Pacemaker has run on this host.
_CIB: Final = Path("/var/lib/pacemaker/cib/cib.xml")
_TIMEOUT_S: Final = 10.0


def is_stonith_enabled() -> bool | None:
    """Whether Pacemaker fences lost nodes itself. None if it does not run on this host."""
    program = shutil.which("crm_attribute")
    if program is None or not _CIB.exists():
        return None
    argv = [program, "--type", "crm_config", "--name", "stonith-enabled", "--query", "--quiet"]
    try:
        result = subprocess.run(
            [*argv, "--default", "true"], capture_output=True, text=True, timeout=_TIMEOUT_S
        )
    except (OSError, subprocess.TimeoutExpired):
        return None
    return (
        result.stdout.strip().lower() not in ("false", "no", "off", "0") if result.returncode == 0 else None
    )


def check_fencing_owner(
    fences: Iterable[tuple[int, FenceLevels]], stonith_enabled: bool | None
) -> tuple[list[Finding], list[str]]:
    """Errors, and a note that names the side that decides. `stonith_enabled` is None without Pacemaker."""
    devices = [device for _pnn, levels in fences for level in levels for device in level]
    waiting = [device for device in devices if _runs_program(device, WAIT_PROGRAM)]
    others = [device for device in devices if not _runs_program(device, WAIT_PROGRAM)]
    if stonith_enabled is None:
        if waiting or any(_runs_program(device, FENCE_PROGRAM) for device in others):
            where = (waiting or others)[0].target
            return [error(f"fence: '{where}' needs Pacemaker, which does not run on this host")], []
        return [], ["ctdbpyd decides which nodes are fenced"] if devices else []
    if waiting and not stonith_enabled:
        text = (
            f"fence: '{waiting[0].target}' waits for Pacemaker, which fences no nodes (stonith-enabled=false)"
        )
        return [error(f"{text}: use {FENCE_PROGRAM}, or enable fencing in Pacemaker")], []
    if others and stonith_enabled:
        both = f"both Pacemaker and ctdbpyd decide which nodes are fenced, the latter by '{others[0].title}'"
        return [
            error(
                f"fence: {both}: use {WAIT_PROGRAM} for every node, or set stonith-enabled=false in Pacemaker"
            )
        ], []
    if stonith_enabled:
        if waiting:
            return [], ["Pacemaker decides which nodes are fenced, and ctdbpyd waits for it"]
        return [], [
            f"Pacemaker decides which nodes are fenced. ctdbpyd does not wait for it: {WAIT_PROGRAM} does"
        ]
    return [], ["ctdbpyd decides which nodes are fenced"] if devices else [
        "neither Pacemaker nor ctdbpyd fences nodes"
    ]


def _runs_program(device: FenceDevice, program: str) -> bool:
    return device.kind is FenceKind.COMMAND and os.path.basename(device.target.split()[0]) == program
