# SPDX-License-Identifier: GPL-3.0-or-later
"""The job that finishes a drain whose command has died."""

from __future__ import annotations

from ctdbpy.maintenance import own_record
from ctdbpy.maintenance.departure import DrainEnded
from ctdbpy.maintenance.drain import Drain
from ctdbpy.runtime.node import Node


def finish(node: Node) -> None:
    """Go on with this node's drain, on the terms of its record. Raises ClientError."""
    with node.connect() as connection:
        if not own_record.is_draining(node, connection):
            return
        try:
            warning = Drain(connection, connection.pnn).finish(force=own_record.is_forced(node))
        except DrainEnded as error:
            warning = str(error)
        if warning:
            node.warnings.append(warning)
