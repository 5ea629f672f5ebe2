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
from ctdbpy.lab.demo.cluster import ADDRESSES, UNSERVED_MAX_S, LocalStage
from ctdbpy.lab.demo.faults import DEEDS, FAULTS, ROLLING_RESTART
from ctdbpy.lab.demo.programs import Program
from ctdbpy.lab.demo.screen import Screen
from ctdbpy.lab.demo.steps import Result

_EVERY_S: Final = 30.0
#: How long a fault lasts before it is repaired.
_LASTS_S: Final = (3.0, 10.0)
_MAILBOXES: Final = 100
_LIMIT_S: Final = 120.0
_TROUBLES: Final = FAULTS | DEEDS


@dataclass(frozen=True, slots=True)
class _Wait:
    """How long clients waited during one fault: those of the node that it hit, and the others."""

    what: str
    own_s: float
    others_s: float


def endure(stage: LocalStage, screen: Screen, seconds: float, seed: int) -> Result:
    """Write messages through every address for `seconds`, while injecting faults. Raises LabError."""
    seed = seed or secrets.randbelow(1_000_000) + 1
    result = Result()
    screen.step(
        f"Three nodes start; then a fault or an admin action every {_EVERY_S:g} s "
        f"for {seconds / 60:g} minutes, seed {seed}"
    )
    stage.start()
    voicemail.make_tree(stage.store, _MAILBOXES)
    for path in stage.store.rglob("*"):
        path.chmod(0o777 if path.is_dir() else 0o666)
    names = voicemail.mailboxes(_MAILBOXES)
    writers = {
        address: stage.client(f"writer-{number}", "write", address, f"caller-{number}", *names)
        for number, address in enumerate(ADDRESSES)
    }
    everyone = list(writers.values())
    stage.attend(everyone, lambda: all(writer.lines for writer in everyone), limit_s=_LIMIT_S)
    waits: list[_Wait] = []
    end_s = time.monotonic() + seconds
    for name, host, lasts_s in _plan(random.Random(seed), stage.hosts):
        if time.monotonic() >= end_s:
            break
        next_s = time.monotonic() + _EVERY_S
        wait = _trouble(stage, writers, name, host, lasts_s)
        waits.append(wait)
        messages = sum("message" in line for writer in everyone for line in writer.lines)
        screen.say(
            f"{host} {name} for {lasts_s:.1f} s: its clients had to wait for {wait.own_s:.2f} s, "
            f"others for {wait.others_s:.2f} s; {messages:,} messages so far"
        )
        _attend_until(stage, everyone, min(next_s, end_s))
    for writer in everyone:
        writer.finish()
    stage.attend(everyone, lambda: all(writer.is_done for writer in everyone), limit_s=_LIMIT_S)
    _judge_waits(result, waits)
    _judge_messages(stage, screen, result, everyone)
    return result


def _plan(chance: random.Random, hosts: list[str]) -> Iterator[tuple[str, str, float]]:
    """Yield faults in rounds, each of them once a round: its name, the host, and how long it lasts."""
    while True:
        names = list(_TROUBLES)
        chance.shuffle(names)
        for name in names:
            one = chance.choice(hosts)
            for host in hosts if name == ROLLING_RESTART else [one]:
                yield name, host, chance.uniform(*_LASTS_S)


def _trouble(stage: LocalStage, writers: dict[str, Program], name: str, host: str, lasts_s: float) -> _Wait:
    """Cause a fault, repair it, and wait until everything works as before."""
    trouble, everyone = _TROUBLES[name], list(writers.values())
    own = {address for address, holder in stage.holders(host).items() if holder == host and trouble.hits}
    for writer in everyone:
        writer.longest_us = 0
    trouble.begin(stage, host)
    _attend_until(stage, everyone, time.monotonic() + lasts_s)
    trouble.end(stage, host)
    stage.serve_again(host)
    since_ns = time.monotonic_ns()
    stage.attend(
        everyone, lambda: all(writer.lines[-1]["at_ns"] > since_ns for writer in everyone), limit_s=_LIMIT_S
    )

    def longest_s(*, is_own: bool) -> float:
        found = [each.longest_us for address, each in writers.items() if (address in own) is is_own]
        return max(found, default=0) / 1e6

    return _Wait(f"{host} {name}", longest_s(is_own=True), longest_s(is_own=False))


def _judge_waits(result: Result, waits: list[_Wait]) -> None:
    for name in _TROUBLES:
        found = [wait for wait in waits if wait.what.endswith(f" {name}")]
        if found:
            others_s = max(wait.others_s for wait in found)
            own_s = max(wait.own_s for wait in found)
            result.add(
                f"{name}, {len(found)} times: other nodes' clients had to wait",
                f"{others_s:.2f} s at most, its own {own_s:.2f} s",
                others_s <= UNSERVED_MAX_S,
            )
    if waits:
        worst = max(waits, key=lambda wait: wait.others_s)
        result.add(
            "a client whose own node was not hit had to wait", f"{worst.others_s:.2f} s at most: {worst.what}"
        )


def _judge_messages(stage: LocalStage, screen: Screen, result: Result, writers: list[Program]) -> None:
    left = [
        voicemail.Message(*line["message"])
        for writer in writers
        for line in writer.lines
        if "message" in line
    ]
    wrong = voicemail.check_messages(stage.store, left)
    for line in wrong[:20]:
        screen.say(line)
    result.add("messages left at three addresses", f"{len(left):,}, {len(wrong)} lost or wrong", not wrong)


def _attend_until(stage: LocalStage, writers: list[Program], moment_s: float) -> None:
    stage.attend(writers, lambda: time.monotonic() >= moment_s, limit_s=_LIMIT_S)
