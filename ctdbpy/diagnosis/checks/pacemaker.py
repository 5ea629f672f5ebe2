# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that either ctdbpyd or Pacemaker decides to fence a lost node, but never both."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.config.schema.fence_devices import WAIT_PROGRAM, FenceDevice, FenceKind
from ctdbpy.diagnosis.checks.findings import Finding, finding, note
from ctdbpy.diagnosis.checks.programs import output_of

FENCE_PROGRAM: Final = "ctdb_fence_with_pacemaker"
#: Pacemaker's configuration. It exists once Pacemaker has run on this host.
_CIB: Final = Path("/var/lib/pacemaker/cib/cib.xml")


def is_stonith_enabled() -> bool | None:
    """Whether Pacemaker fences lost nodes itself. None if it does not run on this host."""
    if not os.path.exists(_CIB):
        return None
    value = "true"
    # Newer releases prefer the second name.
    for name in ("stonith-enabled", "fencing-enabled"):
        query = ["--type", "crm_config", "--name", name, "--query", "--quiet", "--default", value]
        value = output_of(["crm_attribute", *query]).strip().lower()
        if not value:
            return None
    return value not in ("false", "no", "off", "0")


def check_fencing_owner(devices: Sequence[FenceDevice], stonith_enabled: bool | None) -> Iterator[Finding]:
    """An error, or a note that names the side that decides. `stonith_enabled` is None without Pacemaker."""
    waiting = [each for each in devices if each.runs_program(WAIT_PROGRAM) or each.kind is FenceKind.DLM]
    others = [device for device in devices if device not in waiting]
    dependent = waiting or [device for device in others if device.runs_program(FENCE_PROGRAM)]
    if dependent and stonith_enabled is None:
        yield _unclear(f"'{dependent[0].target}' needs Pacemaker, which does not run on this host")
    elif waiting and not stonith_enabled:
        text = f"'{waiting[0].target}' waits for Pacemaker, which fences no nodes (stonith-enabled=false)"
        other_way = "" if waiting[0].kind is FenceKind.DLM else f"use {FENCE_PROGRAM}, or "
        yield _unclear(f"{text}: {other_way}enable fencing in Pacemaker")
    elif others and stonith_enabled:
        both = f"both Pacemaker and ctdbpyd decide which nodes are fenced, the latter by '{others[0].title}'"
        repair = f"use {WAIT_PROGRAM} for every node, or set stonith-enabled=false in Pacemaker"
        yield _unclear(f"{both}: {repair}")
    elif waiting:
        yield note("Pacemaker decides which nodes are fenced, and ctdbpyd waits for it")
    elif stonith_enabled:
        yield note(
            f"Pacemaker decides which nodes are fenced. ctdbpyd does not wait for it: {WAIT_PROGRAM} does"
        )
    elif devices:
        yield note("ctdbpyd decides which nodes are fenced; no action is needed")
    elif stonith_enabled is not None:
        yield note("neither Pacemaker nor ctdbpyd fences nodes")


def _unclear(problem: str) -> Finding:
    return finding(codes.FENCING_OWNER_UNCLEAR(problem=problem))
