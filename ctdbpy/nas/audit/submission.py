# SPDX-License-Identifier: GPL-3.0-or-later
"""Hands the changes that a command has made itself to a node, which adds them to the audit trail.

A command cannot do that: the API has no privileges, and the command's own node may be out of service.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from dataclasses import asdict
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import ClientError
from ctdbpy.nas.audit import model
from ctdbpy.nas.audit.model import Change, Record
from ctdbpy.nas.subject import RECORD_CHANGES
from ctdbpy.runtime.node_actions import ask_nodes

log = logging.getLogger("ctdbpy.audit")

#: For all nodes together. It is longer than a node waits for the database.
_TIMEOUT_S: Final = 15.0


def submit(connection: Connection, changes: Sequence[Change], *, wait_s: float | None = None) -> None:
    """Have the changes recorded, with the connection's author. They are made, so a failure only warns.

    wait_s: Wait only so long, and do not warn. A node that cannot commit the records writes them to its log.
    """
    if not changes:
        return
    author = connection.author
    records = [model.bounded(Record(0, 0, 0, author.user, author.front_end, each)) for each in changes]
    try:
        error = _ask_in_turn(connection, [each.change for each in records], wait_s or _TIMEOUT_S)
    except ClientError as failure:
        error = str(failure)
    if error and wait_s is None:
        for each in records:
            log.warning("%s; cannot add that to the audit trail: %s", each.text, error)


def _ask_in_turn(connection: Connection, changes: Sequence[Change], timeout_s: float) -> str:
    """Ask the active nodes until one answers, since some may run an older release. Returns why it failed."""
    deadline_s = time.monotonic() + timeout_s
    writers = sorted(active(Cluster(connection).nodes()), key=lambda each: each != connection.pnn)
    arguments = {"changes": [asdict(each) for each in changes]}
    failures = []
    # Without an active node, this one at least writes them to its log.
    for pnn in writers or [connection.pnn]:
        if (remaining_s := deadline_s - time.monotonic()) <= 0:
            break
        results, errors = ask_nodes(connection, [pnn], RECORD_CHANGES.name, arguments, remaining_s)
        if results:
            return str(results[pnn])
        failures.append(f"node {pnn}: {errors[pnn]}")
    return "; ".join(failures) or "timed out"
