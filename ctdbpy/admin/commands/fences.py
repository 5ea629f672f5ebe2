# SPDX-License-Identifier: GPL-3.0-or-later
"""Fence devices: whether they work, and which nodes were fenced."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from math import ceil
from time import monotonic
from typing import Final

from ctdbpy.admin.commands.answers import Answer, format_timestamp
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.commands.reasons import FenceEvent
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import profiles_of
from ctdbpy.client.targets import nodes_of
from ctdbpy.errors import ClientError, NotFound
from ctdbpy.wire.constants import CONTROL_TIMED_OUT, UNKNOWN_PNN
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.fences import FenceState, FenceStates, FenceTime
from ctdbpy.wire.packets import ReplyControl

#: A node may have several devices, each with its own timeout.
TEST_TIMEOUT_S: Final = 400.0
#: Fencing takes at least three requests: query the state, power off, and query again.
_REQUESTS_PER_FENCE: Final = 3
#: The state of a device that cannot be queried, or has failed.
UNKNOWN: Final = "unknown"

#: The node that queried a device, the device's state, and the response time.
_Probe = tuple[int, FenceState, FenceTime | None]


@dataclass(frozen=True, slots=True)
class FenceDevice(Answer):
    """A device that can fence `node`, and its state.

    Attributes:
        order: Devices are tried in this order; those with the same number are used together.
        state: `on`, `off`, `ready` (storage fencing) or `unknown`.
        asked_by: The nodes that got this result.
        error: Why the device does not work.
        seconds: The slowest response time.
        warning: Why fencing may fail although the device responds.
    """

    node: int
    order: int
    device: str
    state: str
    asked_by: tuple[int, ...]
    at: str
    error: str | None = None
    name: str | None = None
    seconds: float | None = None
    warning: str | None = None


@dataclass(frozen=True, slots=True)
class NodeWatchdog(Answer):
    """A node's watchdog, which resets its host after this many seconds."""

    node: int
    seconds: float
    name: str | None = None


@dataclass(frozen=True, slots=True)
class FenceReport(Answer):
    """The devices and watchdogs that can fence lost nodes."""

    devices: tuple[FenceDevice, ...]
    watchdogs: tuple[NodeWatchdog, ...]


@dataclass(frozen=True, slots=True)
class FenceHistory(Answer):
    """The fence events since the nodes started, the oldest first."""

    fences: tuple[FenceEvent, ...]


@command("Fences", Role.VIEW)
def status(cluster: Cluster) -> FenceReport:
    """Show the state of all fence devices. Nodes check them at startup, and then once an hour."""
    connection = cluster.connection
    replies = connection.controls(Control.GET_FENCES, nodes=connected(cluster.nodes()))
    return FenceReport(_group_by_device(Control.GET_FENCES, replies), tuple(_watchdogs(connection)))


@command("Fences", Role.OPERATE, read_only=True)
def test(cluster: Cluster, *, node: int) -> FenceReport:
    """Query the fence devices of a node now, from every other node. No node is fenced."""
    connection = cluster.connection
    if node not in [each.pnn for each in nodes_of(connection)]:
        raise NotFound(f"cannot test the fence devices of node {node}: there is no such node")
    testers = [each for each in connected(cluster.nodes()) if each != node]
    if not testers:
        raise ClientError(f"cannot test the fence devices of node {node}: no other node is connected")
    replies = _check(connection, node, testers)
    if late := sorted(set(testers) - set(replies)):
        raise ClientError(f"cannot test from node {late[0]}: it has not answered in {TEST_TIMEOUT_S:g} s")
    watchdogs = tuple(each for each in _watchdogs(connection) if each.node == node)
    return FenceReport(_group_by_device(Control.CHECK_FENCE, replies), watchdogs)


@command("Fences", Role.VIEW)
def history(cluster: Cluster) -> FenceHistory:
    """Show which nodes were fenced and how, and which devices failed."""
    reports = cluster.connection.ask_each(Control.GET_REASONS, UNKNOWN_PNN, nodes=connected(cluster.nodes()))
    # Several nodes may remember the same event.
    found = {
        (each.wall_us, each.source, each.text): each
        for report in reports.values()
        for each in report.events.entries
        if each.kind == "fence"
    }
    events = (found[key] for key in sorted(found))
    return FenceHistory(
        tuple(FenceEvent(format_timestamp(each.wall_us), each.source, each.pnn, each.text) for each in events)
    )


def _check(connection: Connection, node: int, testers: Sequence[int]) -> dict[int, ReplyControl]:
    """Have `testers` check the node's devices, and return the replies that arrive in time.

    A fence agent may take longer than ControlTimeout. A repeated control joins the running check.
    """
    replies: dict[int, ReplyControl] = {}
    deadline_s = monotonic() + TEST_TIMEOUT_S
    while testers and (left_s := deadline_s - monotonic()) > 0:
        found = connection.controls(Control.CHECK_FENCE, node, nodes=testers, timeout_s=left_s)
        testers = [pnn for pnn, reply in found.items() if reply.error == CONTROL_TIMED_OUT]
        replies |= {pnn: reply for pnn, reply in found.items() if pnn not in testers}
    return replies


def _watchdogs(connection: Connection) -> Iterator[NodeWatchdog]:
    for pnn, profile in sorted(profiles_of(connection).items()):
        if profile.watchdog_ms:
            yield NodeWatchdog(pnn, profile.watchdog_ms / 1000)


def _group_by_device(opcode: Control, replies: Mapping[int, ReplyControl]) -> tuple[FenceDevice, ...]:
    """Group the replies by device and result."""
    found: dict[tuple[int, int, str, str, str], list[_Probe]] = {}
    for tester, reply in sorted(replies.items()):
        if reply.status != 0:
            # Upstream's daemon, or an older release.
            continue
        states: FenceStates = decode_reply(opcode, reply.data)
        for each, time in zip_longest(states.entries, states.times[: len(states.entries)]):
            key = (each.pnn, each.level, each.device, each.state, each.error)
            found.setdefault(key, []).append((tester, each, time))
    return tuple(_merge_probes(found[key]) for key in sorted(found))


def _merge_probes(probes: Sequence[_Probe]) -> FenceDevice:
    """Merge the identical results that several nodes got from one device."""
    first = probes[0][1]
    times = [time for _tester, _each, time in probes if time is not None and (first.state or first.error)]
    slowest = max(times, key=lambda time: time.took_ms, default=None)
    return FenceDevice(
        node=first.pnn,
        order=first.level + 1,
        device=first.device,
        state=first.state or UNKNOWN,
        asked_by=tuple(tester for tester, _each, _time in probes),
        at=format_timestamp(max(each.wall_us for _tester, each, _time in probes)),
        error=first.error or None,
        seconds=None if slowest is None else slowest.took_ms / 1000,
        warning=None if slowest is None or first.error else _slowness_warning(slowest),
    )


def _slowness_warning(time: FenceTime) -> str | None:
    needed_ms = _REQUESTS_PER_FENCE * time.took_ms
    if needed_ms <= time.timeout_ms:
        return None
    return (
        f"fencing takes about {_REQUESTS_PER_FENCE} times as long as this answer, but the timeout is "
        f"{time.timeout_ms / 1000:g} s; raise it to more than {ceil(needed_ms / 1000)} s"
    )
