# SPDX-License-Identifier: GPL-3.0-or-later
"""What SMB clients feel of faults: longest wait, sessions lost, errors, and acknowledged writes lost.

Clients hold sessions and open files at every public address, and wait 60 s for an answer, as Windows does.
ctdbpyd has the settings of `ctdbctl cluster init`, and the ctdbd of the same Samba its defaults. A power loss
is also measured with a fence device, and without the storage driver. The results of ctdbd are kept, and
measured only where they are missing. A row takes a minute or two for each daemon.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks import figures, report
from benchmarks.outages import faults, table, trial
from benchmarks.outages.faults import Fault
from ctdbpy.errors import LabError
from ctdbpy.lab.services import FLAVOURS
from ctdbpy.lab.stack import Stack, StackSpec, spec
from ctdbpy.lab.stack.storage import FILE_SYSTEMS

STACKS: Final = {
    "shared": StackSpec(2, "4.17"),
    "gluster": StackSpec(3, "4.22", "gluster", domain=True),
    "cephfs": StackSpec(3, "4.25", "cephfs"),
}
_RESULTS: Final = Path(__file__).resolve().parents[2] / ".dev/clients"
_DAEMONS: Final = {"debian": "ctdbd", "ctdbpy": "ctdbpyd"}


@dataclass(frozen=True, slots=True)
class Setup:
    """What a cluster has besides its tunables. `title` is added to the titles of its rows."""

    title: str = ""
    has_driver: bool = False
    has_fence_device: bool = False


SETUPS: Final = {
    "init": Setup("", has_driver=True),
    "fenced": Setup(", with a fence device", has_driver=True, has_fence_device=True),
    "no-driver": Setup(", without a storage driver"),
}


class Column:
    """One daemon on one stack. Its results, and the nodes' logs, are kept in a directory of its own."""

    def __init__(self, wanted: StackSpec, flavour: str, tunables: Mapping[str, int], setup: Setup) -> None:
        self._setup = setup
        self._spec = wanted
        self._flavour = flavour
        self._tunables = tunables
        self.versions = Stack(wanted, flavour).versions
        # With other versions or settings, a kept result does not count.
        parts = {"nodes": wanted.nodes, "fs": wanted.fs, "domain": wanted.domain, **self.versions, **tunables}
        name = ",".join(f"{name}={value}" for name, value in parts.items())
        name += (
            ",storage-driver" * setup.has_driver
            + ",fenced" * setup.has_fence_device
            + ",arbiter" * wanted.arbiter
        )
        self._directory = _RESULTS / _DAEMONS[flavour] / name

    def result(self, fault: Fault) -> trial.Result | None:
        return table.load(self._directory / fault.key / "result.json")

    def measure(self, fault: Fault) -> None:
        """Measure a fault on a new stack. An earlier fault would change the result: daemons remember them."""
        kept = self._directory / fault.key
        shutil.rmtree(kept, ignore_errors=True)
        kept.mkdir(parents=True)
        with Stack(
            self._spec,
            self._flavour,
            tunables=self._tunables,
            storage_driver=self._setup.has_driver,
            fencing=self._setup.has_fence_device,
            cluster_file=True,
            second_path=True,
        ) as stack:
            try:
                result = trial.measure(stack, fault)
            finally:
                for host in stack.lab.nodes:
                    shutil.copy(stack.cluster.log(host), kept / f"{host}.log")
        table.save(kept / "result.json", result)
        figures.record("versions", self._flavour, self.versions)
        for group, outcome in (("hit", result.hit), ("bystanders", result.bystanders)):
            if outcome:
                figures.record(f"{fault.key} {group}", self._flavour + self._setup.title, outcome.figures())
        outcomes = [outcome for outcome in (result.hit, result.bystanders) if outcome]
        self._say(f"{fault.title}{self._setup.title}: {'; bystanders: '.join(map(table.cell, outcomes))}")
        for error in sorted({error for outcome in outcomes for error in outcome.errors}):
            self._say(f"    {error}")

    def _say(self, text: str) -> None:
        print(f"{self._spec}; {_DAEMONS[self._flavour]}: {text}", file=sys.stderr, flush=True)


def main() -> int:
    """Measure what the command line asks for, and print the tables."""
    parser = _parser()
    given = parser.parse_args()
    try:
        rows = [fault for word in given.faults for fault in faults.chosen(word)] or faults.STANDARD
    except ValueError as error:
        parser.error(str(error))
    other = spec.from_options(given, given.nodes or 3)
    if given.nodes is not None and (other is None or given.nodes < 2):
        parser.error("--nodes is at least 2, and goes with --samba, --fs or --domain")
    stacks = [STACKS[name] for name in given.stack] + ([other] if other else [])
    if os.geteuid() != 0:
        parser.error("a lab needs root")
    machine = report.machine()
    try:
        tables = [_compare(each, rows, given) for each in stacks or STACKS.values()]
    except LabError as error:
        print(f"clients: {error}", *getattr(error, "__notes__", ()), sep="\n", file=sys.stderr)
        return 1
    print(machine, table.LEGEND, *tables, sep="\n\n")
    return 0


def _compare(wanted: StackSpec, rows: Sequence[Fault], given: argparse.Namespace) -> str:
    tunables, versions = dict(given.tunable), {}

    def result(flavour: str, fault: Fault, setup: Setup) -> trial.Result | None:
        if given.only not in (None, flavour):
            return None
        column = Column(wanted, flavour, tunables if flavour == "ctdbpy" else {}, setup)
        versions.update(column.versions)
        is_kept = flavour in {"none": (), "debian": ("debian",), "all": FLAVOURS}[given.keep]
        if not (is_kept and column.result(fault)):
            column.measure(fault)
        return column.result(fault)

    results = {}
    for fault in (each for each in rows if each.fits(wanted)):
        theirs = result("debian", fault, Setup())
        for setup in _setups(wanted, fault, given.setup):
            results[fault.title + setup.title] = (theirs, result("ctdbpy", fault, setup))
    facts = ", ".join(f"{name} {value}" for name, value in {**versions, **tunables}.items())
    return f"{wanted} ({facts})\n\n{table.render(results)}"


def _setups(wanted: StackSpec, fault: Fault, names: Sequence[str]) -> list[Setup]:
    """Those that were asked for. By default: all for a fault that loses a node, and the first for others."""
    names = names or (list(SETUPS) if fault.loses_node else ["init"])
    kind = FILE_SYSTEMS[wanted.fs]
    # Beside Pacemaker, a fence device of ours is refused.
    fits = {"init": True, "fenced": not kind.has_pacemaker, "no-driver": bool(kind.driver)}
    return [SETUPS[name] for name in names if fits[name]]


def _tunable(text: str) -> tuple[str, int]:
    name, _equals, value = text.partition("=")
    if not (name.isalnum() and value.isdecimal()):
        raise argparse.ArgumentTypeError(f"'{text}' is not NAME=NUMBER")
    return name, int(value)


def _parser() -> argparse.ArgumentParser:
    listed = [f"  {fault.key:<14}{fault.title}" for fault in faults.STANDARD]
    standard = [f"  {name:<14}{each}" for name, each in STACKS.items()]
    parser = argparse.ArgumentParser(
        prog="./dev bench clients",
        description=__doc__,
        epilog="\n".join(["faults:", *listed, "", "standard stacks:", *standard]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("faults", nargs="*", metavar="FAULT[:SECONDS]", help="the rows (default: all)")
    parser.add_argument(
        "--stack", action="append", default=[], choices=STACKS, help="a standard stack (default: all three)"
    )
    parser.add_argument("--nodes", type=int, metavar="N", help="of a stack that is not standard (default: 3)")
    parser.add_argument("--only", choices=FLAVOURS, help="only this daemon")
    parser.add_argument(
        "--keep",
        choices=("none", "debian", "all"),
        default="debian",
        help="whose earlier results are not measured again (default: %(default)s); all continues a run",
    )
    parser.add_argument(
        "--tunable", action="append", default=[], type=_tunable, metavar="NAME=N", help="for ctdbpyd"
    )
    parser.add_argument(
        "--setup",
        action="append",
        default=[],
        choices=SETUPS,
        help="ctdbpyd's rows: as after cluster init, with a fence device, or without the storage driver",
    )
    parser.add_argument(
        "--storage-driver", action="append_const", const="init", dest="setup", help="as --setup init"
    )
    spec.add_options(parser)
    return parser
