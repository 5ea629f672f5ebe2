# SPDX-License-Identifier: GPL-3.0-or-later
"""The node action with which the commands of release 0.2 apply their exports."""

from __future__ import annotations

from ctdbpy.nas.core.value import NFS
from ctdbpy.nas.reconciling import reconciler
from ctdbpy.runtime.actions import action
from ctdbpy.runtime.event import ScriptEvent
from ctdbpy.servers.nfs import managed_exports


@action("exports.apply", script=NFS, needs_trust=False)
def apply(event: ScriptEvent) -> dict[str, str]:
    """Update this node's server. Returns why it refuses exports, by path."""
    reconciler.hand_over_exports(event)
    return managed_exports.apply(event)
