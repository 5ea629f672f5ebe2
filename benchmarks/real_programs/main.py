# SPDX-License-Identifier: GPL-3.0-or-later
"""What real programs on Linux clients notice of the cluster: errors, wrong data and waits.

Three Linux machines mount the test bed with default options, each at its own address. An event hits the first
address. The programs run there and at the second address, and probes measure a bystander's open and lock. All
rounds of a daemon use one bed, and each round has new folders. ctdbd serves only SMB. A round takes one to
five minutes.
"""

from __future__ import annotations

import argparse
import itertools
import os
import shutil
import signal
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from benchmarks import report
from benchmarks.real_programs import results
from benchmarks.real_programs.events import EVENTS, Event, Scene
from benchmarks.real_programs.results import SIDES, Round
from ctdbpy.errors import LabError
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients.programs import LinuxClient, Workload, worker, workload
from ctdbpy.lab.clients.programs.linux_client import CACHED, PROTOCOLS
from ctdbpy.lab.ctdbd_bed import CtdbdBed
from ctdbpy.lab.services import FLAVOURS
from ctdbpy.lab.stack import StackSpec, images

_LOGS: Final = Path(__file__).resolve().parents[2] / ".dev/programs"
_DAEMONS: Final = {"debian": "ctdbd", "ctdbpy": "ctdbpyd"}
_PORTS: Final = {"smb": 445, "nfs": 2049}
#: They open thousands of paths, which smbd resolves on ceph-fuse one after the other.
_SLOW_BY_SMB: Final = ("git", "rsync")
_SETS: Final = {"all": workload.ALL, "no-locks": workload.WITHOUT_LOCKS}


def main() -> int:
    """Measure what the command line asks for, and print each round and the tables."""
    parser = _parser()
    given = parser.parse_args()
    if unknown := [name for name in given.events if name not in EVENTS]:
        parser.error(f"there is no event '{unknown[0]}'")
    if given.rounds < 1:
        parser.error("--rounds is at least 1")
    if given.only == "debian" and "smb" not in given.protocols:
        parser.error("ctdbd serves only the protocol smb")
    if os.geteuid() != 0:
        parser.error("a lab needs root")
    print(report.machine(), flush=True)
    signal.signal(signal.SIGINT, _interrupt_once)
    rounds: list[Round] = []
    try:
        if given.only != "debian":
            rounds.extend(_measure(Bed, given.protocols, given))
        if given.only != "ctdbpy" and "smb" in given.protocols:
            rounds.extend(_measure(CtdbdBed, ["smb"], given))
    except LabError as error:
        print(f"programs: {error}", f"The logs are in {given.logs}", sep="\n", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    finally:
        if rounds:
            print("", results.LEGEND, "", results.tables(rounds), sep="\n")
    return 0


def _interrupt_once(_number: int, _frame: object) -> None:
    """`timeout` sends its signal twice, and the second one would end the saving of the logs."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    raise KeyboardInterrupt


def _measure(kind: type[Bed], protocols: Sequence[str], given: argparse.Namespace) -> Iterator[Round]:
    daemon = _DAEMONS[kind.flavour]
    services = sorted({protocol[:3] for protocol in protocols})
    spec = 3 if given.fs == "local" else StackSpec(3, given.samba, given.fs)
    logs = given.logs / daemon
    shutil.rmtree(logs, ignore_errors=True)
    with ExitStack() as stack:
        bed = stack.enter_context(kind(spec, services, booted=given.booted or kind is CtdbdBed, logs=logs))
        if CACHED in protocols:
            bed.ctl(f"share add {CACHED} /cluster/{CACHED} --no-write-through")
        if given.prepare and kind is Bed:
            print(bed.lab.shell("n0", given.prepare))
        clients = _boot_clients(stack, bed, protocols, logs)
        scene = Scene(bed, [_PORTS[service] for service in services])
        print(f"\n{daemon}: {bed.spec}", flush=True)
        for number in range(1, given.rounds + 1):
            for programs in given.programs or ["all"]:
                for name in given.events or EVENTS:
                    result = _run_round(bed, scene, clients, EVENTS[name], programs, given)
                    lines = [*result.lines(), *(f"| {line}" for line in scene.output.splitlines())]
                    heading = f"{time.strftime('%T')} {daemon}, round {number}: {result.title}"
                    print(heading, *lines, sep="\n    ", flush=True)
                    result.record(kind.flavour)
                    yield result


def _boot_clients(stack: ExitStack, bed: Bed, protocols: Sequence[str], logs: Path) -> dict[str, LinuxClient]:
    def boot(address: str) -> LinuxClient:
        client = stack.enter_context(LinuxClient(bed, address, protocols))
        stack.callback(shutil.copytree, client.guest.logs, logs / f"client-{address}")
        return client

    with ThreadPoolExecutor() as pool:
        return dict(zip(SIDES, pool.map(boot, bed.addresses), strict=True))


def _run_round(
    bed: Bed,
    scene: Scene,
    clients: Mapping[str, LinuxClient],
    event: Event,
    programs: str,
    given: argparse.Namespace,
) -> Round:
    has_nfs = "nfs" in bed.services
    known_crashes = len(bed.storage.crashes())
    event.prepare(scene)
    if has_nfs:
        bed.wait_no_grace()
    chosen = dict.fromkeys([*_expand(programs), *workload.PROBES])
    skipped = list(itertools.product(("smb", CACHED), _SLOW_BY_SMB)) if given.quick else []
    with Workload(
        bed, clients, chosen, skipped=skipped, pause_s=given.pause, patience_s=given.patience
    ) as work:
        before = scene.places()
        scene.forget()
        with work.event():
            event.cause(scene)
        if has_nfs:
            bed.wait_no_grace()
        # A failback that waits for the programs comes when they end.
        after = scene.places()
        outcome = work.finish()
    title = event.title if programs == "all" else f"{event.title} ({programs})"
    crashes = bed.storage.crashes()[known_crashes:]
    return Round(
        _DAEMONS[bed.flavour], title, outcome, before, after, scene.involved, scene.outage_s, crashes
    )


def _expand(text: str) -> list[str]:
    return [program for word in text.split(",") for program in _SETS.get(word, [word])]


def _programs(text: str) -> str:
    if unknown := [name for name in _expand(text) if name not in worker.PROGRAMS]:
        raise argparse.ArgumentTypeError(f"there is no program '{unknown[0]}'")
    return text


def _protocols(text: str) -> list[str]:
    if unknown := [name for name in text.split(",") if name not in PROTOCOLS]:
        raise argparse.ArgumentTypeError(f"there is no protocol '{unknown[0]}'")
    return list(dict.fromkeys(text.split(",")))


def _parser() -> argparse.ArgumentParser:
    programs = [
        f"  {name:<10}{(each.__doc__ or '').splitlines()[0]}" for name, each in worker.PROGRAMS.items()
    ]
    sets = [f"  {name:<10}{', '.join(each)}" for name, each in _SETS.items()]
    parser = argparse.ArgumentParser(
        prog="./dev bench programs",
        description=__doc__,
        epilog="\n".join(["programs (open and lock always run):", *programs, "", "sets of programs:", *sets]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("events", nargs="*", metavar="EVENT", help=f"in their order (default: {' '.join(EVENTS)})")
    add("--rounds", type=int, default=1, metavar="N", help="how often to run all of them (default: 1)")
    add(
        "--protocols",
        type=_protocols,
        default="smb,nfs3,nfs4",
        metavar="LIST",
        help=f"default: %(default)s; {CACHED} is a share that does not write through",
    )
    add(
        "--programs",
        type=_programs,
        action="append",
        metavar="LIST",
        help="programs and sets, with commas (default: all); each further --programs gets rounds of its own",
    )
    add("--quick", action="store_true", help="no git and rsync by SMB, which take minutes on two cores")
    add("--only", choices=FLAVOURS, help="only this daemon")
    add("--samba", choices=images.RELEASES, default="4.25", help="its version (default: %(default)s)")
    add(
        "--fs",
        choices=("cephfs", "cephfs-kernel", "shared", "local"),
        default="cephfs",
        help="default: %(default)s; local is a shared directory with this machine's packages",
    )
    add("--booted", action="store_true", help="ctdbpyd's nodes boot systemd, as those of ctdbd always do")
    add("--prepare", metavar="SCRIPT", help="lines of shell for a node of ctdbpyd, before the clients mount")
    add(
        "--pause",
        type=float,
        default=5,
        metavar="SECONDS",
        help="between two runs of git, tar or rsync (default: 5)",
    )
    add("--patience", type=float, default=150, metavar="SECONDS", help="with a program (default: 150)")
    add("--logs", type=Path, default=_LOGS, metavar="FOLDER", help="default: .dev/programs")
    return parser
