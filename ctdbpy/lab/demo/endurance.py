# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs the demo's workload for a long time, with faults and admin actions. No data may be lost.

If a fault hits one node, clients of the other nodes must not wait for long.
"""

from __future__ import annotations

import random
import secrets
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from ctdbpy.lab.demo import voicemail
from ctdbpy.lab.demo.cluster import ADDRESSES, OUTAGE_MAX_S, LocalDemoCluster
from ctdbpy.lab.demo.faults import ADMIN_ACTIONS, FAULTS, ROLLING_RESTART
from ctdbpy.lab.demo.programs import ClientProcess, acknowledged_messages
from ctdbpy.lab.demo.screen import Screen
from ctdbpy.lab.demo.steps import DemoResult

_FAULT_INTERVAL_S: Final = 30.0
#: How long a fault lasts before it is repaired.
_FAULT_DURATION_S: Final = (3.0, 10.0)
_MAILBOXES: Final = 100
_TIMEOUT_S: Final = 120.0
_DISRUPTIONS: Final = FAULTS | ADMIN_ACTIONS


@dataclass(frozen=True, slots=True)
class _Wait:
    """How long clients waited during one fault: those of the node that it hit, and the others."""

    what: str
    own_s: float
    others_s: float


def run(demo: LocalDemoCluster, screen: Screen, seconds: float, seed: int) -> DemoResult:
    """Write messages through every address for `seconds`, while injecting faults. Raises LabError."""
    seed = seed or secrets.randbelow(1_000_000) + 1
    result = DemoResult()
    screen.step(
        f"Three nodes start; then a fault or an admin action every {_FAULT_INTERVAL_S:g} s "
        f"for {seconds / 60:g} minutes, seed {seed}"
    )
    demo.start()
    voicemail.make_tree(demo.store, _MAILBOXES)
    for path in demo.store.rglob("*"):
        path.chmod(0o777 if path.is_dir() else 0o666)
    names = voicemail.mailboxes(_MAILBOXES)
    writers = {
        address: demo.start_client(f"writer-{number}", "write", address, f"caller-{number}", *names)
        for number, address in enumerate(ADDRESSES)
    }
    clients = list(writers.values())
    demo.poll_until(clients, lambda: all(writer.lines for writer in clients), timeout_s=_TIMEOUT_S)
    waits: list[_Wait] = []
    end_s = time.monotonic() + seconds
    for name, host, duration_s in _plan(random.Random(seed), demo.hosts):
        if time.monotonic() >= end_s:
            break
        next_s = time.monotonic() + _FAULT_INTERVAL_S
        wait = _inject(demo, writers, name, host, duration_s)
        waits.append(wait)
        messages = sum("message" in line for writer in clients for line in writer.lines)
        screen.log(
            f"{host} {name} for {duration_s:.1f} s: its clients had to wait for {wait.own_s:.2f} s, "
            f"others for {wait.others_s:.2f} s; {messages:,} messages so far"
        )
        _poll_until(demo, clients, min(next_s, end_s))
    for writer in clients:
        writer.finish()
    demo.poll_until(clients, lambda: all(writer.is_done for writer in clients), timeout_s=_TIMEOUT_S)
    _check_waits(result, waits)
    _check_messages(demo, screen, result, clients)
    return result


def _plan(rng: random.Random, hosts: list[str]) -> Iterator[tuple[str, str, float]]:
    """Yield faults in rounds, each of them once a round: its name, the host, and how long it lasts."""
    while True:
        names = list(_DISRUPTIONS)
        rng.shuffle(names)
        for name in names:
            one = rng.choice(hosts)
            for host in hosts if name == ROLLING_RESTART else [one]:
                yield name, host, rng.uniform(*_FAULT_DURATION_S)


def _inject(
    demo: LocalDemoCluster, writers: dict[str, ClientProcess], name: str, host: str, duration_s: float
) -> _Wait:
    """Cause a fault, repair it, and wait until everything works as before."""
    disruption, clients = _DISRUPTIONS[name], list(writers.values())
    own = {
        address
        for address, holder in demo.holders(host).items()
        if holder == host and disruption.affects_clients
    }
    for writer in clients:
        writer.longest_us = 0
    disruption.begin(demo, host)
    _poll_until(demo, clients, time.monotonic() + duration_s)
    disruption.end(demo, host)
    demo.repair(host)
    since_ns = time.monotonic_ns()
    demo.poll_until(
        clients, lambda: all(writer.lines[-1]["at_ns"] > since_ns for writer in clients), timeout_s=_TIMEOUT_S
    )

    def longest_s(*, is_own: bool) -> float:
        found = [each.longest_us for address, each in writers.items() if (address in own) is is_own]
        return max(found, default=0) / 1e6

    return _Wait(f"{host} {name}", longest_s(is_own=True), longest_s(is_own=False))


def _check_waits(result: DemoResult, waits: list[_Wait]) -> None:
    for name in _DISRUPTIONS:
        found = [wait for wait in waits if wait.what.endswith(f" {name}")]
        if found:
            others_s = max(wait.others_s for wait in found)
            own_s = max(wait.own_s for wait in found)
            result.add(
                f"{name}, {len(found)} times: other nodes' clients had to wait",
                f"{others_s:.2f} s at most, its own {own_s:.2f} s",
                others_s <= OUTAGE_MAX_S,
            )
    if waits:
        worst = max(waits, key=lambda wait: wait.others_s)
        result.add(
            "a client whose own node was not hit had to wait", f"{worst.others_s:.2f} s at most: {worst.what}"
        )


def _check_messages(
    demo: LocalDemoCluster, screen: Screen, result: DemoResult, writers: list[ClientProcess]
) -> None:
    acknowledged = acknowledged_messages(writers)
    errors = voicemail.check_messages(demo.store, acknowledged)
    for line in errors[:20]:
        screen.log(line)
    result.add(
        "messages left at three addresses", f"{len(acknowledged):,}, {len(errors)} lost or wrong", not errors
    )


def _poll_until(demo: LocalDemoCluster, writers: list[ClientProcess], deadline_s: float) -> None:
    demo.poll_until(writers, lambda: time.monotonic() >= deadline_s, timeout_s=_TIMEOUT_S)
