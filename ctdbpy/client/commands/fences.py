# SPDX-License-Identifier: GPL-3.0-or-later
"""Fence devices: whether they could switch off lost nodes, and which nodes were fenced."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from ctdbpy.client.commands.answers import Answer, moment
from ctdbpy.client.commands.reasons import FenceEvent
from ctdbpy.client.commands.targets import nodes_of
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import profiles_of
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import UNKNOWN_PNN
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.fences import FenceState, FenceStates
from ctdbpy.wire.packets import ReplyControl
from ctdbpy.wire.structures import ReasonReport

#: A node may have several devices, each with a time limit of its own.
TEST_LIMIT_S: Final = 120.0
#: The state of a device that cannot be asked, or has failed.
UNKNOWN: Final = "unknown"


@dataclass(frozen=True, slots=True)
class FenceDevice(Answer):
    """A device that can switch off `node`, and what it says.

    order: Devices are tried in this order; those with the same number are used together. state: `on`, `off`
    or `unknown`. asked_by: The nodes that got this answer. error: Why the device does not work.
    """

    node: int
    order: int
    device: str
    state: str
    asked_by: tuple[int, ...]
    at: str
    error: str | None = None
    name: str | None = None


@dataclass(frozen=True, slots=True)
class NodeWatchdog(Answer):
    """A node's watchdog, which resets its host after this many seconds."""

    node: int
    seconds: float
    name: str | None = None


@dataclass(frozen=True, slots=True)
class FenceReport(Answer):
    """What can switch off lost nodes."""

    devices: tuple[FenceDevice, ...]
    watchdogs: tuple[NodeWatchdog, ...]


@dataclass(frozen=True, slots=True)
class FenceHistory(Answer):
    """The fencings that the nodes remember since they started, the oldest first."""

    fences: tuple[FenceEvent, ...]


def status(cluster: Cluster) -> FenceReport:
    """The fence devices of all nodes, as each node has found them: at its start, and then once an hour."""
    connection = cluster.connection
    replies = connection.controls(Control.GET_FENCES, nodes=connected(cluster.nodes()))
    return FenceReport(_devices(Control.GET_FENCES, replies), tuple(_watchdogs(connection)))


def test(cluster: Cluster, *, node: int) -> FenceReport:
    """Ask the fence devices of a node now, from every other node. Nothing is switched off."""
    connection = cluster.connection
    if node not in [each.pnn for each in nodes_of(connection)]:
        raise ClientError(f"cannot test the fence devices of node {node}: there is no such node")
    asked = [each for each in connected(cluster.nodes()) if each != node]
    if not asked:
        raise ClientError(f"cannot test the fence devices of node {node}: no other node is connected")
    replies = connection.controls(Control.CHECK_FENCE, node, nodes=asked, timeout_s=TEST_LIMIT_S)
    if late := sorted(set(asked) - set(replies)):
        raise ClientError(f"cannot test from node {late[0]}: it has not answered in {TEST_LIMIT_S:g} s")
    watchdogs = tuple(each for each in _watchdogs(connection) if each.node == node)
    return FenceReport(_devices(Control.CHECK_FENCE, replies), watchdogs)


def history(cluster: Cluster) -> FenceHistory:
    """Which nodes were fenced and how, and which devices failed."""
    replies = cluster.connection.controls(Control.GET_REASONS, UNKNOWN_PNN, nodes=connected(cluster.nodes()))
    reports: list[ReasonReport] = [
        decode_reply(Control.GET_REASONS, reply.data) for reply in replies.values() if reply.status == 0
    ]
    # Several nodes may remember the same event.
    found = {
        (each.wall_us, each.source, each.text): each
        for report in reports
        for each in report.events.entries
        if each.kind == "fence"
    }
    events = (found[key] for key in sorted(found))
    return FenceHistory(
        tuple(FenceEvent(moment(each.wall_us), each.source, each.pnn, each.text) for each in events)
    )


def _watchdogs(connection: Connection) -> Iterator[NodeWatchdog]:
    for pnn, profile in sorted(profiles_of(connection).items()):
        if profile.watchdog_ms:
            yield NodeWatchdog(pnn, profile.watchdog_ms / 1000)


def _devices(opcode: Control, replies: Mapping[int, ReplyControl]) -> tuple[FenceDevice, ...]:
    """One entry for each device and each answer that nodes have got from it."""
    found: dict[tuple[int, int, str, str, str], list[tuple[int, FenceState]]] = {}
    for asker, reply in sorted(replies.items()):
        if reply.status != 0:
            # Upstream's daemon, or an older release.
            continue
        states: FenceStates = decode_reply(opcode, reply.data)
        for each in states.entries:
            key = (each.pnn, each.level, each.device, each.state, each.error)
            found.setdefault(key, []).append((asker, each))
    return tuple(
        FenceDevice(
            node=pnn,
            order=level + 1,
            device=device,
            state=state or UNKNOWN,
            asked_by=tuple(asker for asker, _each in seen),
            at=moment(max(each.wall_us for _asker, each in seen)),
            error=error or None,
        )
        for (pnn, level, device, state, error), seen in sorted(found.items())
    )
