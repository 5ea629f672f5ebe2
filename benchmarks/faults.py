# SPDX-License-Identifier: GPL-3.0-or-later
"""The faults of `benchmarks/liveness`, and how long the other nodes take to notice them and to go on."""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks import loaded
from benchmarks.report import machine
from benchmarks.rounds import add_options, append, choose_victim, load, spread
from benchmarks.stage import LIMIT_S, Stage
from ctdbpy.lab.faults import DAEMON_KILLED, PAUSED, POWER_LOSS, NodeFault

Figures = dict[str, float]


@dataclass(frozen=True, slots=True)
class Run:
    """One fault's figures, in seconds."""

    flavour: str
    fault: str
    led: bool
    figures: Mapping[str, float]


@dataclass(frozen=True, slots=True)
class Target:
    """A limit: this figure should be at most `at_most_s`."""

    fault: str
    figure: str
    at_most_s: float


TARGETS = (
    Target("hang", "dead", 0.6),
    Target("power off", "dead", 0.6),
    Target("leader killed", "recovered", 1.0),
    Target("leader stopped", "recovered", 0.5),
    Target("hang", "longest wait", 1.5),
    Target("power off", "longest wait", 1.5),
    Target("leader killed", "longest wait", 1.5),
    Target("leader stopped", "longest wait", 1.5),
)


# -- the faults: each function also repairs what it has done ---------------------------------


def cold_start(stage: Stage, _round: int) -> Run:
    """All daemons start at the same time, and none ran before."""
    return Run(stage.flavour, "cold start", False, {"healthy": stage.serve_from_cold() / 1e9})


def stop_leader(stage: Stage, _round: int) -> Run:
    """`ctdb stop` on the leader."""
    victim = stage.leader()
    survivors = [host for host in stage.lab.nodes if host != victim]
    recovered = stage.recovered(victim, victim)
    began_ns = time.monotonic_ns()
    stage.cluster.tool(victim, "stop")
    recovered_ns = stage.views.wait("the others go on", survivors, recovered, began_ns, LIMIT_S)
    longest_s = stage.clients.longest_s(survivors, began_ns, recovered_ns)
    stage.cluster.tool(victim, "continue")
    figures = {"recovered": _seconds(began_ns, recovered_ns), "longest wait": longest_s}
    return Run(stage.flavour, "leader stopped", True, figures)


def flap(stage: Stage, _round: int) -> Run:
    """The private cable of one node is bad for half a minute: 0.9 s without packets, then 1.6 s with them."""

    def be_bad(victim: str) -> None:
        for _ in range(12):
            stage.lab.cut(victim, "private", manner="silent")
            time.sleep(0.9)
            stage.lab.mend(victim)
            time.sleep(1.6)

    return _be_bad(stage, "one node flaps", be_bad)


def join_broken(stage: Stage, _round: int) -> Run:
    """A node joins without room for the databases on its disk, and stays for half a minute."""

    def be_bad(victim: str) -> None:
        stage.clients.end(victim)
        stage.cluster.stop(victim)
        small = "mount -t tmpfs -o size=3m,mode=700 none /var/lib/ctdb && cd /var/lib/ctdb && mkdir volatile"
        stage.lab.run(victim, ["sh", "-c", f"{small} persistent state"], timeout_s=LIMIT_S)
        stage.cluster.start(victim)
        time.sleep(30)

    return _be_bad(stage, "full disk joins", be_bad)


def _be_bad(stage: Stage, fault: str, be_bad: Callable[[str], None]) -> Run:
    """Compare what the other nodes serve beside a bad one with what they served before."""
    led = stage.leader()
    victim = next(host for host in stage.lab.nodes if host != led)
    others = [host for host in stage.lab.nodes if host != victim]
    began_ns = time.monotonic_ns()
    time.sleep(3)
    bad_ns = time.monotonic_ns()
    before, _longest_s = stage.clients.served(others, began_ns, bad_ns)
    be_bad(victim)
    beside, longest_s = stage.clients.served(others, bad_ns, time.monotonic_ns())
    return Run(stage.flavour, fault, False, {"share served": beside / before, "longest wait": longest_s})


def _lose(name: str, fault: NodeFault, stage: Stage, number: int) -> Run:
    led = stage.leader()
    victim = choose_victim(stage.lab.nodes, led, number)
    survivors = [host for host in stage.lab.nodes if host != victim]
    pnn = int(victim[1:])
    recovered = stage.recovered(victim, led)
    began_ns = time.monotonic_ns()
    fault.begin(stage.cluster, victim)
    dead_ns = stage.views.wait(
        f"'{victim}' is taken for dead", survivors, lambda view: view.has_lost(pnn), began_ns, LIMIT_S
    )
    recovered_ns = stage.views.wait("the others go on", survivors, recovered, dead_ns, LIMIT_S)
    longest_s = stage.clients.longest_s(survivors, began_ns, recovered_ns)
    figures = {
        "dead": _seconds(began_ns, dead_ns),
        "recovered": _seconds(began_ns, recovered_ns),
        "longest wait": longest_s,
    }
    ended_ns = time.monotonic_ns()
    fault.end(stage.cluster, victim)
    if fault is POWER_LOSS:
        stage.views.start(victim)
    if fault.restarts_daemon:
        stage.wait_healthy(ended_ns)
        # smbd has ended with its daemon, or is about to.
        stage.lab.run(victim, ["pkill", "-KILL", "-x", "smbd"], timeout_s=LIMIT_S, check=False)
        stage.serve([victim])
    return Run(stage.flavour, name, victim == led, figures)


def _seconds(began_ns: int, ended_ns: int) -> float:
    return (ended_ns - began_ns) / 1e9


FAULTS: dict[str, Callable[[Stage, int], Run]] = {
    "cold": cold_start,
    "hang": partial(_lose, "hang", PAUSED),
    "power": partial(_lose, "power off", POWER_LOSS),
    "kill": lambda stage, _round: _lose("leader killed", DAEMON_KILLED, stage, 0),
    "stop": stop_leader,
}
#: Only if they are named. The node stays bad, so each of them has to be the last of its round.
BAD_NODES: dict[str, Callable[[Stage, int], Run]] = {"flaps": flap, "full": join_broken}


# -- the measurement ------------------------------------------------------------------------------


def measure(flavour: str, faults: Sequence[str], first: int, rounds: int, save: Path | None) -> list[Run]:
    """Run this many rounds of these faults with one flavour's daemons."""
    runs = []

    def note(run: Run) -> None:
        runs.append(run)
        said = ", ".join(f"{name} {value:.3f} s" for name, value in run.figures.items())
        print(f"  {flavour}, {run.fault}{', the leader' if run.led else ''}: {said}", flush=True)
        append(save, run)

    # Each round has a new lab, so that nothing left by one round is measured in the next.
    for number in range(first, first + rounds):
        with Stage(flavour) as stage:
            run = cold_start(stage, number)
            if "cold" in faults:
                note(run)
            for fault in faults:
                if fault != "cold":
                    stage.settle()
                    note((FAULTS | BAD_NODES)[fault](stage, number))
    return runs


def render(runs: Sequence[Run]) -> str:
    """Return a table of medians, minima and maxima, with the limits."""
    lines = [f"{'s':<34}{'Debian':>26}{'ctdbpy':>26}{'ratio':>8}  wanted"]
    rows = dict.fromkeys((run.fault, name) for run in runs for name in run.figures)
    for fault, name in rows:
        columns = {}
        for flavour in ("debian", "ctdbpy"):
            columns[flavour] = [
                run.figures[name]
                for run in runs
                if (run.flavour, run.fault) == (flavour, fault) and name in run.figures
            ]
        line = f"{f'{fault}: {name}':<34}" + "".join(f"{spread(each):>26}" for each in columns.values())
        ours, theirs = columns["ctdbpy"], columns["debian"]
        ratio = statistics.median(ours) / statistics.median(theirs) if ours and theirs else None
        line += f"{f'{ratio:.3f}' if ratio is not None else '':>8}"
        for target in TARGETS:
            if (target.fault, target.figure) == (fault, name) and ours:
                # A wait must always be below its limit, the other figures in the median.
                reached = max(ours) if name == "longest wait" else statistics.median(ours)
                verdict = "met" if reached <= target.at_most_s else "MISSED"
                line += f"  <= {target.at_most_s:g} {verdict}"
        lines.append(line)
    return "\n".join(lines)


def main() -> int:
    """Measure what the command line asks for."""
    parser = argparse.ArgumentParser(prog="./dev bench liveness", description=__doc__)
    parser.add_argument(
        "faults", nargs="*", help=f"of {', '.join(FAULTS)} (default: all); {', '.join(BAD_NODES)}"
    )
    add_options(parser)
    parser.add_argument("--first", type=int, default=0, help="the number of the first round")
    parser.add_argument(
        "--quietly-loaded",
        type=float,
        metavar="MINUTES",
        help="no faults: busy processors and full load instead",
    )
    parser.add_argument("--real-time", action="store_true", help="with it: busy real-time programs, too")
    options = parser.parse_args()
    unknown = set(options.faults) - {*FAULTS, *BAD_NODES}
    if unknown:
        parser.error(f"unknown faults: {', '.join(sorted(unknown))}")
    print(machine(), flush=True)
    if options.quietly_loaded:
        # Debian's daemons may lose their leader under this load, so they are measured only if asked for.
        print(
            loaded.ask(options.only or "ctdbpy", options.quietly_loaded, real_time=options.real_time),
            flush=True,
        )
        return 0
    runs = load(options.beside, Run) if options.beside else []
    for flavour in ("debian", "ctdbpy"):
        if options.only in (None, flavour):
            runs += measure(
                flavour, options.faults or list(FAULTS), options.first, options.rounds, options.save
            )
    print(render(runs), flush=True)
    return 0
