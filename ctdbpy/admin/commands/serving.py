# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds a node on which Samba's tools can read the databases. On a frozen node they would hang."""

from __future__ import annotations

from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import active
from ctdbpy.client.targets import nodes_of, reasons_of
from ctdbpy.wire.constants import RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import SUSPENDED

PEER_TIMEOUT_S: Final = 2.0


def find_serving_node(connection: Connection) -> tuple[int, str]:
    """Returns such a node, preferably this one, and "". If there is none: this node, and the reason."""
    report = reasons_of(connection)
    suspended = {each.pnn for each in report.standing.entries if each.kind == SUSPENDED} if report else set()
    candidates = set(active(nodes_of(connection))) - suspended
    modes = connection.controls(Control.GET_RECMODE, nodes=candidates, timeout_s=PEER_TIMEOUT_S)
    serving = [pnn for pnn, reply in modes.items() if reply.status == RecoveryMode.NORMAL]
    if not serving:
        return (
            connection.pnn,
            "the databases are frozen, during a recovery or an outage; see 'ctdbctl status'",
        )
    if silent := candidates - modes.keys():
        return connection.pnn, f"node {min(silent)} does not answer"
    return connection.pnn if connection.pnn in serving else min(serving), ""


def stale_warnings(outage: str) -> tuple[str, ...]:
    """The warnings of a list, given the reason from `find_serving_node`."""
    return (f"this is the node's last known list: {outage}",) if outage else ()
