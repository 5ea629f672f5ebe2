# SPDX-License-Identifier: GPL-3.0-or-later
"""The managed targets that this node cannot load, such as one whose password file it lacks."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.storage import availability

#: By name, the reason. The reconciler writes it.
_REFUSED: Final = StateFile("70.iscsi.refused", dict[str, str])


def store(node: Node, refused: dict[str, str]) -> None:
    """Keep what the reconciler's last run has refused."""
    if refused or _REFUSED.exists(node):
        _REFUSED.try_write(node, refused)


def check(node: Node, served: Collection[str]) -> None:
    """Raise ServiceError if a peer serves more. served: also those that keep an earlier value here."""
    reasons = {}
    for name, error in (_REFUSED.read(node) or {}).items():
        if name not in served:
            reasons[name] = codes.NOT_APPLIED(what=f"the target {name!r}", error=error)
    availability.check_refused(node, availability.TARGETS, served, reasons)
