# SPDX-License-Identifier: GPL-3.0-or-later
"""The faults of `benchmarks/failover`, and for how long an SMB client cannot write after each of them."""

from __future__ import annotations

import argparse
import os
import statistics
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from benchmarks.report import machine
from benchmarks.rounds import add_options, append, choose_victim, load, spread
from benchmarks.served import LIMIT_S, Served
from ctdbpy.errors import LabError
from ctdbpy.lab.faults import DAEMON_KILLED, PAUSED, POWER_LOSS, PRIVATE_SILENT, UNPLUGGED, NodeFault

SETTLED_NS = 1_000_000_000
MONITOR_INTERVAL_S = 15.0
# Multiples of this are spread evenly over an interval, however many rounds there are.
GOLDEN = (5**0.5 - 1) / 2


@dataclass(frozen=True, slots=True)
class Run:
    """One fault's figures, in seconds.

    Attributes:
        led: Whether the fault hit the leader.
        load: The machine's load average at the beginning.
        interruption: How long the client of the host that was hit wrote nothing.
        others: How long any of the other clients wrote nothing.
        back: How long any client wrote nothing while the fault was repaired.
        double: How long two hosts answered for one address, during the repair too.
        late: Acknowledged blocks that older data has overwritten.
        lost: Acknowledged blocks that are not there.
        course: The errors of the interrupted client.
        fencing: Whether the cluster has a fence command.
        off: Whether the host was switched off.
    """

    flavour: str
    fault: str
    began: str
    led: bool
    load: float
    interruption: float
    others: float
    back: float
    double: float
    late: int
    lost: int
    course: tuple[str, ...]
    fencing: bool = False
    off: bool = False


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault: what is done to a host, how it is repaired if the host still has power, and the limits.

    `middle_s` and `most_s` limit the median and the longest interruption. With fencing, a host that `is_lost`
    is switched off, and any other one is not. Faults begin at different times within `phase_s`, because some
    results depend on when the next health check is due.
    """

    strike: Callable[[Served, str], object]
    mend: Callable[[Served, str], None]
    middle_s: float | None
    most_s: float | None
    phase_s: float = 0.0
    is_lost: bool = False


def _unplanned(fault: NodeFault, *, is_lost: bool = True) -> Fault:
    def mend(served: Served, victim: str) -> None:
        fault.end(served.cluster, victim)
        if fault.restarts_daemon:
            served.serve_again(victim)

    return Fault(lambda served, victim: fault.begin(served.cluster, victim), mend, 1.0, 1.5, is_lost=is_lost)


def _survivor(served: Served, victim: str) -> str:
    return next(host for host in served.lab.nodes if host != victim)


def _kill_smbd(served: Served, victim: str) -> None:
    served.lab.run(victim, ["pkill", "-KILL", "-x", "smbd"], timeout_s=LIMIT_S)


def _move(served: Served, victim: str) -> None:
    address = next(each for each, host in served.where(victim).items() if host == victim)
    served.cluster.tool(victim, "moveip", address, _survivor(served, victim)[1:])


def _move_back(served: Served, victim: str) -> None:
    held = list(served.where(victim).items())
    lent = next(address for address, host in held if [each for _, each in held].count(host) == 2)
    served.cluster.tool(victim, "moveip", lent, victim[1:])


def _tool(verb: str) -> Callable[[Served, str], None]:
    def give(served: Served, victim: str) -> None:
        served.cluster.tool(victim, verb)

    return give


FAULTS: dict[str, Fault] = {
    "power": _unplanned(POWER_LOSS),
    "unplugged": _unplanned(UNPLUGGED),
    "private": _unplanned(PRIVATE_SILENT),
    "frozen": _unplanned(PAUSED),
    "daemon": _unplanned(DAEMON_KILLED, is_lost=False),
    "smbd": Fault(
        _kill_smbd, lambda served, victim: served.start_smbd(victim), None, None, MONITOR_INTERVAL_S
    ),
    "moveip": Fault(_move, _move_back, None, 0.3),
    "drain": Fault(_tool("disable"), _tool("enable"), None, 0.3),
}


def strike(served: Served, name: str, number: int) -> Run:
    """Cause one fault, in every other round on the leader, and repair it."""
    fault = FAULTS[name]
    served.wait_spread()
    phase_ns = int(number * GOLDEN % 1 * fault.phase_s * 1e9)
    served.wait_writing(time.monotonic_ns(), for_ns=SETTLED_NS + phase_ns)
    led = served.cluster.leader("n0")
    victim = choose_victim(served.lab.nodes, led, number)
    held = served.where("n0")
    hit = next(address for address, host in held.items() if host == victim)
    began, load = datetime.now().isoformat(timespec="milliseconds"), os.getloadavg()[0]
    began_ns = time.monotonic_ns()
    fault.strike(served, victim)
    served.wait_moved(hit, victim)
    served.wait_writing(time.monotonic_ns(), for_ns=SETTLED_NS)
    mended_ns = time.monotonic_ns()
    interruption, course = served.longest(hit, began_ns, mended_ns)
    spared = max(served.longest(each, began_ns, mended_ns)[0] for each in held if each != hit)
    is_off = served.lab.power(victim) == "off"
    if is_off:
        served.lab.mend(victim)
        FAULTS["power"].mend(served, victim)
    else:
        fault.mend(served, victim)
    served.wait_spread()
    served.wait_writing(time.monotonic_ns(), for_ns=SETTLED_NS)
    back = max(served.longest(each, mended_ns, time.monotonic_ns())[0] for each in held)
    late, lost = served.spoilt()
    return Run(
        flavour=served.flavour,
        fault=name,
        began=began,
        led=victim == led,
        load=load,
        interruption=interruption,
        others=spared,
        back=back,
        double=served.double_s(),
        late=late,
        lost=lost,
        course=tuple(course),
        fencing=served.fencing,
        off=is_off,
    )


def measure(
    flavour: str,
    faults: Sequence[str],
    rounds: int,
    save: Path | None,
    logs: Path | None,
    *,
    fencing: bool = False,
) -> list[Run]:
    """Run this many rounds of these faults with one flavour's daemons, fewer if a fault is not repaired."""
    runs: list[Run] = []
    for name in faults:
        try:
            # Each fault has a new lab, so that nothing left by one fault is measured in the next.
            with Served(flavour, fencing=fencing) as served:
                for number in range(rounds):
                    runs.append(strike(served, name, number))
                    print(f"  {_line(runs[-1])}", flush=True)
                    append(save, runs[-1])
                if logs is not None:
                    served.keep_logs(logs, name)
        except LabError as error:
            print(f"  {flavour}, {name}: given up: {error}", flush=True)
    return runs


def _line(run: Run) -> str:
    who = f"{run.flavour}, {run.fault}{', the leader' if run.led else ''}{', off' if run.off else ''}"
    spared = f"others {run.others:.3f} s, back {run.back:.3f} s, twice {run.double:.3f} s"
    return f"{who}: {run.interruption:.3f} s, {spared}, late {run.late}, lost {run.lost}, load {run.load:.1f}"


def render(runs: Sequence[Run]) -> str:
    """Return a table of medians, minima and maxima, with the limits."""
    columns = {("debian", False): "Debian", ("ctdbpy", False): "ctdbpy"}
    if any(run.fencing for run in runs):
        columns["ctdbpy", True] = "ctdbpy, fencing"
    lines = [f"{'s':<26}{''.join(f'{title:>26}' for title in columns.values())}  wanted"]
    for name, fault in FAULTS.items():
        found = [
            [run for run in runs if (run.flavour, run.fencing, run.fault) == (*column, name)]
            for column in columns
        ]
        if not any(found):
            continue
        for figure in ("interruption", "others", "back", "double", "late", "lost"):
            figures = [[getattr(run, figure) for run in each] for each in found]
            line = f"{f'{name}: {figure}':<26}" + "".join(f"{spread(each):>26}" for each in figures)
            # If there are runs of ctdbpy with and without fencing, those with fencing are judged.
            ours: list[float] = next((each for each in reversed(figures[1:]) if each), [])
            if ours and figure == "interruption":
                line += _verdict(statistics.median(ours), fault.middle_s, "median")
                line += _verdict(max(ours), fault.most_s, "most")
            elif ours:
                limit = {"others": 1.0, "back": 1.0, "double": 0.2, "late": 0.0, "lost": 0.0}.get(figure)
                line += _verdict(max(ours), limit, "most")
            lines.append(line)
        if fenced := [run.off for run in found[-1] if run.fencing]:
            said = f"{sum(fenced)} of {len(fenced)}"
            reached = "met" if all(off == fault.is_lost for off in fenced) else "MISSED"
            lines.append(f"{f'{name}: off':<26}{said:>78}  {'all' if fault.is_lost else 'none'} {reached}")
    return "\n".join(lines)


def _verdict(reached: float, wanted: float | None, which: str) -> str:
    if wanted is None:
        return ""
    return f"  {which} <= {wanted:g} {'met' if reached <= wanted else 'MISSED'}"


def main() -> int:
    """Measure what the command line asks for."""
    parser = argparse.ArgumentParser(prog="./dev bench failover", description=__doc__)
    parser.add_argument("faults", nargs="*", help=f"of {', '.join(FAULTS)}; default: all")
    add_options(parser)
    parser.add_argument("--fencing", action="store_true", help="ours alone, with a fence command")
    parser.add_argument("--logs", type=Path, help="keep the daemons' logs in this directory")
    options = parser.parse_args()
    unknown = set(options.faults) - set(FAULTS)
    if unknown:
        parser.error(f"unknown faults: {', '.join(sorted(unknown))}")
    if options.fencing:
        if options.only == "debian":
            parser.error("Debian's ctdbd has no fence command")
        options.only = "ctdbpy"
    print(machine(), flush=True)
    runs = load(options.beside, Run) if options.beside else []
    faults = options.faults or list(FAULTS)
    wanted = len(runs)
    for flavour in ("debian", "ctdbpy"):
        if options.only in (None, flavour):
            runs += measure(
                flavour, faults, options.rounds, options.save, options.logs, fencing=options.fencing
            )
            wanted += len(faults) * options.rounds
    print(render(runs), flush=True)
    return 0 if len(runs) == wanted else 1
