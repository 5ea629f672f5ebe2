# SPDX-License-Identifier: GPL-3.0-or-later
"""The faults of `./dev bench clients`: how each begins and ends, and which node it hits."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import permutations
from pathlib import Path
from typing import Final, Literal

from benchmarks.outages.writer import COMMON_FILE
from ctdbpy.lab import Lab, arbiter, partial_faults, wait_until
from ctdbpy.lab.clients.smb import SmbConnection
from ctdbpy.lab.faults import PAUSED, POWER_LOSS, PRIVATE_SILENT, PUBLIC_SILENT
from ctdbpy.lab.services import PASSWORD, Cluster
from ctdbpy.lab.stack import Stack, StackSpec
from ctdbpy.lab.stack.domain import CONTROLLER
from ctdbpy.lab.stack.storage import FILE_SYSTEMS

#: Gets the stack, and the node that is hit.
Action = Callable[[Stack, str], object]


@dataclass(frozen=True, slots=True)
class Fault:
    """A row of the table.

    A fault with an `end` lasts for `seconds`, and the measurement goes on until the cluster is whole again.
    One without lasts for the whole measurement, so the node's return is no part of it.
    """

    name: str
    text: str
    hits: Literal["member", "leader", "all"]
    begin: Action
    end: Action | None = None
    seconds: float = 0.0
    fits: Callable[[StackSpec], bool] = lambda _spec: True
    #: A part fails, and heartbeats go on. New clients arrive meanwhile, since only they feel some of these.
    is_partial: bool = False
    #: Runs after the measurement, if the files could not be read back without it.
    repair: Action | None = None
    #: The cluster has to go on without a node that has not said that it leaves.
    loses_node: bool = False

    @property
    def key(self) -> str:
        """The row's name on the command line."""
        return self.name if self.end is None else f"{self.name}:{self.seconds:g}"

    @property
    def title(self) -> str:
        return self.text if self.end is None else f"{self.text} for {self.seconds:g} s"


def _on_node(action: Callable[[Cluster, str], object]) -> Action:
    return lambda stack, node: action(stack.cluster, node)


def _on_all_nodes(action: Callable[[Cluster, str], object]) -> Action:
    return lambda stack, _node: [action(stack.cluster, node) for node in stack.lab.nodes]


def _on_controller(action: Callable[[Lab, str], None]) -> Action:
    return lambda stack, _node: action(stack.lab, CONTROLLER)


def _drain(stack: Stack, node: str) -> None:
    commands = {"debian": "ctdb disable; ctdb stop", "ctdbpy": "ctdbctl node drain --yes"}
    stack.lab.shell(node, commands[stack.cluster.flavour])


def _kill_smbd(stack: Stack, node: str) -> None:
    """Kill smbd at the worst moment, just after a health check. Otherwise chance would decide the wait."""
    interval_s = int(stack.cluster.tool(node, "getvar", "MonitorInterval").stdout.split()[-1])
    seen, seen_s = "", math.inf

    def has_just_checked() -> bool:
        nonlocal seen, seen_s
        said = stack.cluster.tool(node, "event", "status", "legacy", "monitor").stdout
        if said == seen:
            return False
        # A node that has just become healthy is checked more often.
        gap_s, seen, seen_s = time.monotonic() - seen_s, said, time.monotonic()
        return gap_s > 0.8 * interval_s

    wait_until(f"'{node}' has run 'monitor'", has_just_checked, timeout_s=10 * interval_s, pause_s=0.5)
    # Newer versions give smbd's children names such as "smbd[10.78.0.101]".
    stack.lab.shell(node, "pkill -KILL ^smbd")


def _silence(lab: Lab, host: str) -> None:
    lab.cut(host, manner="silent")


def _cut_storage(stack: Stack, node: str) -> None:
    for server in stack.storage.servers:
        stack.lab.silence(node, server)


def _cut_switch(stack: Stack, _node: str) -> None:
    for node, peer in permutations(stack.lab.nodes, 2):
        stack.lab.silence(node, peer, "private")


def _fail_arbiter_disk(stack: Stack, _node: str) -> None:
    if stack.cluster.has_arbiter:  # ctdbd has a cluster lock instead.
        arbiter.set_read_only(stack.lab, True)


def _stop_smbd(stack: Stack, node: str) -> None:
    def connect(address: str, timeout_s: float) -> SmbConnection:
        return SmbConnection(address, stack.share, stack.user, PASSWORD, timeout_s=timeout_s)

    with stack.lab.network("c0"):
        partial_faults.stop_smbd_in_record(stack.lab, node, connect, COMMON_FILE, timeout_s=120)


def _before_recovery(action: Action) -> Action:
    def begin(stack: Stack, node: str) -> None:
        action(stack, node)
        stack.lab.spawn(node, ["sh", "-c", "sleep 5; ctdb recover"], Path(os.devnull))

    return begin


_PARTIAL: Final = (
    Fault(
        "damage",
        "a bit flips in a member's passdb.tdb, then a recovery",
        "member",
        _before_recovery(lambda stack, node: partial_faults.damage_password(stack.lab, node, PASSWORD)),
        fits=lambda spec: not spec.domain,
    ),
    Fault(
        "storage",
        "a member loses its storage",
        "member",
        _cut_storage,
        fits=lambda spec: bool(FILE_SYSTEMS[spec.fs].servers),
        repair=lambda stack, node: stack.lab.mend(node),
    ),
    Fault(
        "disk",
        "a member's database disk fails",
        "member",
        lambda stack, node: partial_faults.fail_disk(stack.lab, node),
    ),
    Fault(
        "arbiter-disk",
        "the arbiter's disk is read-only",
        "all",
        _fail_arbiter_disk,
        fits=lambda spec: spec.arbiter,
    ),
    Fault("stuck", "an smbd stops inside a record, then a recovery", "member", _before_recovery(_stop_smbd)),
    Fault(
        "lossy",
        "a member's private port loses 30 %",
        "member",
        lambda stack, node: partial_faults.lose_packets(stack.lab, node, 30),
        repair=lambda stack, node: partial_faults.lose_packets(stack.lab, node, 0),
    ),
    # GlusterFS has its bricks on the nodes, and would fail with their switch.
    Fault("switch", "the private switch fails", "all", _cut_switch, fits=lambda spec: spec.fs != "gluster"),
    Fault("public-port", "a member's public port is dead", "member", _on_node(PUBLIC_SILENT.begin)),
)
_SILENT: Final = Fault(
    "silent",
    "private network silent",
    "all",
    _on_all_nodes(PRIVATE_SILENT.begin),
    _on_all_nodes(PRIVATE_SILENT.end),
    1,
)
STANDARD: Final = (
    Fault("power", "a member loses power", "member", _on_node(POWER_LOSS.begin), loses_node=True),
    Fault("power-leader", "the leader loses power", "leader", _on_node(POWER_LOSS.begin), loses_node=True),
    Fault("smbd", "smbd killed", "member", _kill_smbd),
    Fault("drain", "a member is drained", "member", _drain),
    _SILENT,
    replace(_SILENT, seconds=4),
    Fault("pause", "a member paused", "member", _on_node(PAUSED.begin), _on_node(PAUSED.end), 2),
    Fault("pause-all", "all nodes paused", "all", _on_all_nodes(PAUSED.begin), _on_all_nodes(PAUSED.end), 2),
    Fault(
        "stall",
        "file system stalled",
        "all",
        lambda stack, _node: stack.storage.stall(),
        lambda stack, _node: stack.storage.resume(),
        35,
    ),
    Fault(
        "dc",
        "domain controller away",
        "all",
        _on_controller(_silence),
        _on_controller(Lab.mend),
        60,
        fits=lambda spec: spec.domain,
    ),
    *(replace(each, is_partial=True) for each in _PARTIAL),
)


def chosen(word: str) -> list[Fault]:
    """Return the standard rows with this name, or for "NAME:SECONDS" that fault with another length.

    Raises ValueError with the reason if there is none.
    """
    name, colon, length = word.partition(":")
    named = [fault for fault in STANDARD if fault.name == name]
    if not named:
        raise ValueError(f"there is no fault '{name}'")
    if not colon:
        return named
    if named[0].end is None:
        raise ValueError(f"the fault '{name}' has no length")
    try:
        seconds = float(length)
    except ValueError:
        seconds = math.nan
    if not 0 < seconds < math.inf:
        raise ValueError(f"'{length}' is no number of seconds")
    return [replace(named[0], seconds=seconds)]
