# SPDX-License-Identifier: GPL-3.0-or-later
"""The questions of `benchmarks/databases`: many databases, files that grow, and work on a million records."""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

from benchmarks.questions import RECORD_BYTES, WALK_LIMIT_S, Column, Figures, Plan, fill, rounds
from benchmarks.report import Bound, Table, Target, machine
from benchmarks.side import NODES, Node, Side, add_side_options, flavours
from ctdbpy.client.connection import DEFAULT_SOCKET, Connection
from ctdbpy.errors import LabError
from ctdbpy.wire.constants import RecoveryMode
from ctdbpy.wire.controls import Control

DATABASES = 400
LIMIT_S = 300.0
ASK_EVERY_S = 0.02
LARGE = 1_000_000
#: Records come and go in these sizes, so that a free area seldom fits the next record exactly.
SIZES = (100, 700, 250, 1500, 400, 1000)
BURST = 60_000


def ask_many(columns: Sequence[Column], plan: Plan) -> Table:
    for column in columns:
        # ctdbd waits ten seconds between two recoveries.
        column.side.set_tunable("RerecoveryTimeout", 1)
        for number in range(DATABASES):
            column.side.nodes[0].ask("attach", name=f"many{number}.tdb")
    table = Table(f"(many) recovery of {DATABASES} empty volatile databases", [])
    return rounds(table, columns, plan, lambda column: _recover(column.side))


def _recover(side: Side) -> Figures:
    """Measure a recovery from the new map to normal mode, and the slowest answer meanwhile."""
    with ExitStack() as stack:
        paths = [side.lab.path(host, DEFAULT_SOCKET) for host in side.lab.nodes]
        daemons = [stack.enter_context(Connection(path, timeout_s=LIMIT_S)) for path in paths]
        old = daemons[0].ask(Control.GETVNNMAP).generation
        before_ns = side.spent_ns()
        daemons[0].ask(Control.SET_RECMODE, RecoveryMode.ACTIVE)
        with ThreadPoolExecutor(NODES) as pool:
            began, ended, silent = zip(*pool.map(lambda daemon: _follow(daemon, old), daemons), strict=True)
    return {
        "recovery s": max(ended) - min(began),
        "no answer s": max(silent),
        "CPU s": (side.spent_ns() - before_ns) / 1e9,
    }


def _follow(daemon: Connection, old: int) -> tuple[float, float, float]:
    """Return when a node left generation `old`, when it served again, and its slowest answer in seconds."""
    began_s, silent_s = None, 0.0
    deadline_s = time.monotonic() + LIMIT_S
    while (asked_s := time.monotonic()) < deadline_s:
        if began_s is None:
            if daemon.ask(Control.GETVNNMAP).generation != old:
                began_s = asked_s
        elif daemon.control(Control.GET_RECMODE).status == RecoveryMode.NORMAL:
            return began_s, time.monotonic(), max(silent_s, time.monotonic() - asked_s)
        silent_s = max(silent_s, time.monotonic() - asked_s)
        time.sleep(ASK_EVERY_S)
    raise LabError(f"cannot wait longer than {LIMIT_S:g} s for the recovery of node {daemon.pnn}")


def ask_growth(columns: Sequence[Column], plan: Plan) -> Table:
    bursts = plan.rounds * len(SIZES)
    table = Table(
        f"(growth) a volatile database after {bursts * BURST:,} records came and went, {BURST:,} at a time",
        [Target("ctdbpy", "MiB on all nodes", 1.2, at_least=False)],
    )
    table.add({column.name: _come_and_go(column.side, bursts) for column in columns})
    return table


def _come_and_go(side: Side, bursts: int) -> Figures:
    side.all("attach", name="growth.tdb")
    third, spent_ns = BURST // NODES, 0
    for number in range(bursts):
        side.all("connect", clients=50, keys=bursts * BURST, size=SIZES[number % len(SIZES)], seed=1)
        parts = [{"first": number * BURST + pnn * third, "count": third} for pnn in range(NODES)]
        side.each("walk", [{**part, "timeout_s": WALK_LIMIT_S} for part in parts])
        side.each("delete", parts)
        # The owner names a record to its lmaster, the lmaster fetches it, and then deletes it.
        for _ in range(3):
            spent_ns += sum(answer["cpu_ns"] for answer in side.all("vacuum", full=False))
    return {
        "MiB on all nodes": sum(answer["bytes"] for answer in side.all("file_size")) / 2**20,
        "vacuum CPU us/record": spent_ns / 1000 / (bursts * BURST),
    }


def ask_beside(columns: Sequence[Column], plan: Plan) -> Table:
    works = ("traverse", "vacuum")
    table = Table(
        f"(beside) 150 clients on 10,000 keys, while a program works on a database of {LARGE:,} records",
        [Bound("ctdbpy", "vacuum: % slower", 10.0)],
    )
    with ExitStack() as stack:
        readers = {}
        for column in columns:
            side = column.side
            readers[column.name] = stack.enter_context(closing(Node(side.lab, side.lab.nodes[0])))
            readers[column.name].ask("attach", name=fill(side, LARGE))
            side.all("attach", name="beside.tdb")
            clients = {"clients": 50, "keys": 10_000, "size": RECORD_BYTES}
            side.each("connect", [{**clients, "seed": 77 + pnn} for pnn in range(NODES)])

        def measure(column: Column) -> Figures:
            figures = {}
            for work in works:
                alone = _changes(column.side, plan)
                readers[column.name].tell("repeat", what=work, duration_s=plan.duration_s)
                figures[f"{work}: % slower"] = 100 * (1 - _changes(column.side, plan) / alone)
                figures[f"{work} s"] = readers[column.name].answer()["each_s"]
            return figures

        return rounds(table, columns, plan, measure)


def _changes(side: Side, plan: Plan) -> int:
    return sum(answer["changes"] for answer in side.all("run", duration_s=plan.duration_s))


QUESTIONS: dict[str, Callable[[Sequence[Column], Plan], Table]] = {
    "many": ask_many,
    "growth": ask_growth,
    "beside": ask_beside,
}


def main() -> int:
    """Measure what the command line asks for."""
    parser = argparse.ArgumentParser(prog="./dev bench databases", description=__doc__)
    parser.add_argument("questions", nargs="*", help=f"of {', '.join(QUESTIONS)}; default: all")
    add_side_options(parser)
    options = parser.parse_args()
    if unknown := set(options.questions) - set(QUESTIONS):
        parser.error(f"unknown questions: {', '.join(sorted(unknown))}")
    print(machine(), flush=True)
    for name in options.questions or QUESTIONS:
        # New clusters for each question: 400 databases take 5 GiB on three nodes.
        with ExitStack() as stack:
            sides = [stack.enter_context(Side(each, on_disk=options.disk)) for each in flavours(options)]
            print(sides[0].conditions(), flush=True)
            columns = [Column(side.flavour, side) for side in sides]
            print(QUESTIONS[name](columns, Plan(options.rounds, options.seconds)).render(), flush=True)
    return 0
