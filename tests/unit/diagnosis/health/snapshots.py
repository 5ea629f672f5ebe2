# SPDX-License-Identifier: GPL-3.0-or-later
"""What a node of a small cluster may know."""

from __future__ import annotations

from dataclasses import replace

from ctdbpy.diagnosis.health.verdict import Snapshot
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.structures import Iface, NodeEntry, SockAddr

ONE, TWO = "192.0.2.11", "192.0.2.12"
UP, DOWN = Iface("eth1", 1, 0), Iface("eth1", 0, 0)
GONE = NodeFlag.DISCONNECTED


def sight(*flags: NodeFlag, **more: object) -> Snapshot:
    """Three nodes, healthy except for these flags, with two addresses."""
    worn = (*flags, *[NodeFlag(0)] * 3)[:3]
    nodes = tuple(NodeEntry(pnn, int(each), SockAddr(f"10.0.0.{pnn + 1}")) for pnn, each in enumerate(worn))
    return replace(Snapshot(0, nodes, leader=1, addresses={ONE: 0, TWO: 1}), **more)  # type: ignore[arg-type]
