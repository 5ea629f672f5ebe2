# SPDX-License-Identifier: GPL-3.0-or-later
"""Revokes read-only copies of a record before it is written.

Source: docs/reference 7.4.
"""

from __future__ import annotations

from ctdbpy.core.inputs import RevokeRequested
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.state import State
from ctdbpy.wire.controls import Control


async def revoke(state: State, routing: ControlRouter, request: RevokeRequested) -> None:
    """Make every node with a copy store the record without read-only flags. It fails if one node fails."""
    generation = state.generation
    # A remote node that is no member has no lease, and comes back without copies.
    nodes = [pnn for pnn in request.nodes if pnn not in state.sites.remote or pnn in state.sites.members]
    answers = [routing.call(pnn, Control.UPDATE_RECORD, request.buffer) for pnn in nodes]
    succeeded = True
    for answer in answers:
        succeeded = (await answer).is_good and succeeded
    # A recovery has voided all copies. An answer from before it must not end a revocation that began later.
    if request.db_id in state.databases and state.generation == generation:
        state.records.revoked(request.db_id, request.key, succeeded)
