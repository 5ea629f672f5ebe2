# SPDX-License-Identifier: GPL-3.0-or-later
"""Pauses the cluster's automatic actions, for work on switches and storage."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final

from ctdbpy.admin.commands.answers import Done
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.quorum import profiles_of
from ctdbpy.conditions import codes
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import PauseRequest, Reason
from ctdbpy.wire.profiles import CLUSTER_PAUSE, Profile

#: A forgotten pause must not leave clients at a broken node for long.
MINUTES_MAX: Final = 24 * 60
#: The daemons keep the end of a pause in this form, and pass it on as it is.
_UNTIL_FORMAT: Final = "%Y-%m-%d %H:%M:%S UTC"


@command("Cluster", Role.OPERATE, method="Pause", audit=("pause/cluster", "added"))
def pause_cluster(cluster: Cluster, *, minutes: int = 60) -> Done:
    """Move no address and ban no node for a failed check or part, during work on switches or storage.

    Such faults only show in the status meanwhile. A node that is lost still fails over, and all that protects
    data goes on. The cluster resumes by itself; to get more time, pause it again.

    Args:
        minutes: For how long, at most a day.
    """
    if not 1 <= minutes <= MINUTES_MAX:
        raise InvalidArgument(f"cannot pause the cluster for {minutes} minutes: give 1 to {MINUTES_MAX}")
    until = (datetime.now(UTC) + timedelta(minutes=minutes)).strftime(_UNTIL_FORMAT)
    _send(cluster, "pause", PauseRequest(0, minutes * 60_000, until))
    return Done(f"the cluster is paused until {until}")


@command("Cluster", Role.OPERATE, method="Resume", audit=("pause/cluster", "removed"))
def resume_cluster(cluster: Cluster) -> Done:
    """End a pause now. The cluster then acts on the faults that remain."""
    was_paused = is_paused(cluster)
    _send(cluster, "resume", PauseRequest(0, 0, ""))
    return Done("the cluster has resumed" if was_paused else "the cluster is not paused")


def is_paused(cluster: Cluster) -> bool:
    return bool(_own_profile(cluster).get("paused"))


def end_of_pause(reasons: Iterable[Reason]) -> str | None:
    """When the pause ends that these standing reasons report. None without one."""
    for each in reasons:
        if each.condition and each.condition.code == codes.CLUSTER_PAUSED:
            with suppress(ValueError):
                until = datetime.strptime(each.condition.fact("until"), _UNTIL_FORMAT).replace(tzinfo=UTC)
                return until.isoformat(timespec="milliseconds")
    return None


def _own_profile(cluster: Cluster) -> Profile:
    pnn = cluster.connection.pnn
    return profiles_of(cluster.connection).get(pnn, Profile(pnn))


def _send(cluster: Cluster, verb: str, request: PauseRequest) -> None:
    if CLUSTER_PAUSE not in _own_profile(cluster).features:
        raise ClientError(f"cannot {verb} the cluster: this node's daemon is ctdbd, or of an older release")
    reply = cluster.connection.control(Control.PAUSE_CLUSTER, request)
    if reply.status:
        raise ClientError(f"cannot {verb} the cluster: {reply.error}")
