# SPDX-License-Identifier: GPL-3.0-or-later
"""Planned maintenance on a node: its record, and a drain whose command has died."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Job, Service, lazy_import
from ctdbpy.wire.maintenance import CLIENTS_TIMEOUT_MAX_S, DATABASE

if TYPE_CHECKING:
    from ctdbpy.maintenance import background_drain, own_record
    from ctdbpy.runtime.event import Event
    from ctdbpy.runtime.node import Node
else:
    background_drain, own_record = lazy_import("ctdbpy.maintenance", "background_drain", "own_record")

#: The state file that exists while this node is being drained.
DRAIN_FILE: Final = "maintenance/drain"


def _is_needed(node: Node, event: Event) -> bool:
    if event.name == "init":
        return True
    if not node.has_database(DATABASE):
        return False
    return node.is_starting or (node.state / DRAIN_FILE).exists()


MAINTENANCE_SERVICE: Final = Service(
    "maintenance",
    lambda: own_record.run,
    node_events=("init", "startup", "monitor"),
    order=20,
    is_needed=_is_needed,
)

FINISH_DRAIN: Final = Job(
    "drain",
    lambda: background_drain.finish,
    timeout_s=CLIENTS_TIMEOUT_MAX_S + 600,
    is_essential=True,
    is_rare=True,
)

# These need no trust: a peer on a link without TLS can stop nodes and commit records anyway.
BEGIN_MAINTENANCE: Final = Action("maintenance.begin", lambda: own_record.begin, needs_trust=False)
END_MAINTENANCE: Final = Action("maintenance.end", lambda: own_record.end, needs_trust=False)
EXPECT_DRAIN: Final = Action("maintenance.expect", lambda: own_record.expect, needs_trust=False)
GO_ON_DRAINING: Final = Action("maintenance.go_on", lambda: own_record.go_on, needs_trust=False)
