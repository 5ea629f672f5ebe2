# SPDX-License-Identifier: GPL-3.0-or-later
"""Follows the stored walk of a grant or a revoke. The nodes carry it out, also without the command."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Final

from ctdbpy.admin.nas.change import run_here
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError
from ctdbpy.nas.grants.messages import Stage, Walk, WalkState
from ctdbpy.nas.subject import FOLLOW_WALK, LIST_UNFINISHED_WALKS
from ctdbpy.runtime import typed_json
from ctdbpy.waiting import attempts

_BAR_WIDTH: Final = 20
#: The other nodes get so long to take a walk over that one has given up.
_TAKEOVER_S: Final = 20.0
_RETRY_S: Final = 1.0


def wait_for(cluster: Cluster, begun: Walk) -> Walk:
    """The walk when it has ended. Raises ClientError if it stands still for long, or after Ctrl-C."""
    try:
        return _follow(cluster, begun.id)
    except (ClientError, KeyboardInterrupt) as error:
        raise ClientError(
            f"the lists of the share {begun.grant.share!r} are changed, but not yet all its files: "
            f"{str(error) or 'interrupted'}; the nodes go on with them, see 'ctdbctl status'"
        ) from None


def describe_unfinished(cluster: Cluster, share: str) -> str:
    """A sentence about the walks of a share that have not ended, or "". Raises ClientError."""
    found = run_here(cluster, LIST_UNFINISHED_WALKS, share=share)
    names = ", ".join(map(repr, found))
    return f"the grant or revoke for {names} has not reached all its files" if names else ""


def require_finished(cluster: Cluster, share: str) -> None:
    """For a change after which the walks would not find their share. Raises ClientError."""
    if reason := describe_unfinished(cluster, share):
        raise ClientError(f"cannot change {share!r} yet: {reason}; see 'ctdbctl status'")


def _follow(cluster: Cluster, walk_id: str) -> Walk:
    last_seen, changed_s = None, time.monotonic()
    while True:
        state = _read_state(cluster, walk_id)
        if state.own.stage is Stage.ENDED:
            return state.own
        cluster.progress(_describe(state))
        first = state.first
        if (first.id, first.confirmed_s) != last_seen:
            last_seen, changed_s = (first.id, first.confirmed_s), time.monotonic()
        if time.monotonic() - changed_s > (_TAKEOVER_S if first.error else cluster.limit_s):
            raise ClientError(first.error or f"no progress for {cluster.limit_s:g} s")


def _read_state(cluster: Cluster, walk_id: str) -> WalkState:
    """It retries, because the database cannot be read during a recovery."""

    def read() -> WalkState:
        return typed_json.decoder(WalkState)(run_here(cluster, FOLLOW_WALK, walk_id=walk_id))

    for _ in attempts(_RETRY_S, cluster.limit_s):
        with suppress(ClientError):
            return read()
        cluster.generation()  # This ends the wait if the daemon is gone.
    return read()


def _describe(state: WalkState) -> str:
    first = state.first
    filled = round(first.fraction_done * _BAR_WIDTH)
    bar = f"[{'#' * filled:.<{_BAR_WIDTH}}] {first.progress}"
    if first.id != state.own.id:
        return f"the change for '{first.grant.name}' has ended {bar}"
    return f"the files are changed {bar}"
