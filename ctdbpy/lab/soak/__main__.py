# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev soak`: bursts of overlapping faults on one cluster. Only the hardware is repaired.

The exit code is 0 if no check has found anything, and no human was needed.
"""

from __future__ import annotations

import argparse
import dataclasses
import math
import secrets
import shlex
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from ctdbpy.admin.demo.screen import Screen
from ctdbpy.errors import LabError
from ctdbpy.lab.everyday.table import EVENTS
from ctdbpy.lab.services import FLAVOURS
from ctdbpy.lab.soak import report
from ctdbpy.lab.soak.nas import Nas, NasSpec
from ctdbpy.lab.soak.plan import AGENT_KINDS, ARBITER_KINDS, NFS_KINDS, SITE_KINDS, Kind
from ctdbpy.lab.soak.run import Campaign, Soak, clock_time
from ctdbpy.lab.stack import spec
from ctdbpy.lab.stack.storage import FILE_SYSTEMS

_DEFAULT_FAULTS: Final = 40
#: Longer than a ban, and than the time for which CephFS keeps the session of a dead client.
_DEFAULT_PATIENCE_S: Final = 400.0
_LOGS: Final = Path(__file__).resolve().parents[3] / ".dev/soak"


def main(argv: Sequence[str] | None = None) -> int:
    """Run a soak and return its exit code."""
    parser = _parser()
    args = parser.parse_args(argv)
    args.seed = args.seed or secrets.randbelow(1_000_000) + 1
    if Kind.STORAGE_STALL in args.only and args.fs in (None, "shared"):
        args.no_nfs = True  # See `NasSpec.can_stall`.
    services = ["smb", *["nfs"] * (not args.no_nfs), *["iscsi"] * (not args.no_iscsi)]
    stack = spec.from_options(args, args.nodes)
    nas_spec = NasSpec(
        args.nodes, stack, args.flavour, args.fencing, args.lock, args.tolerance, services, args.sites
    )
    kinds = set(map(Kind, args.only or Kind)) - set(args.without)
    kinds -= set() if nas_spec.can_stall else {Kind.STORAGE_STALL}
    kinds -= set() if stack and FILE_SYSTEMS[stack.fs].servers else {Kind.STORAGE_CUT}
    kinds -= set() if nas_spec.serves("nfs") else NFS_KINDS
    kinds -= set() if args.flavour == "ctdbpy" else {Kind.HELPER_KILL, Kind.STANDING, *AGENT_KINDS}
    kinds -= set() if args.flavour == "ctdbpy" and not args.domain else {Kind.DAMAGED_COPY}
    kinds -= set() if args.arbiter else ARBITER_KINDS
    kinds -= set() if nas_spec.has_survivor else {Kind.SURVIVOR}
    kinds -= set() if args.domain else {Kind.CONTROLLER_OUTAGE}
    # Those two kinds expect that any node can take over from any other.
    kinds -= {Kind.EVERYDAY, Kind.STANDING} if args.sites else SITE_KINDS
    if args.moves and (args.sites or args.flavour != "ctdbpy"):
        parser.error("--moves needs ctdbpyd, and one site")
    if args.sites:
        _check_sites(parser, args)
    if not kinds:
        parser.error("no fault is left that this cluster can have")
    if args.nodes < 2:
        parser.error("--nodes must be at least 2")
    campaign = Campaign(
        args.seed,
        args.from_burst,
        kinds,
        args.faults or (math.inf if args.minutes else _DEFAULT_FAULTS),
        args.minutes * 60 if args.minutes else math.inf,
        args.patience,
        args.keep_going,
        moves=args.moves,
    )
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        nas = Nas(nas_spec, args.name, stays_up=args.keep)
        if impossible := sorted(set(args.event) - set(nas.everyday_events)):
            parser.error(f"this soak cannot have the event '{impossible[0]}'")
        if kinds == {Kind.EVERYDAY} and not nas.everyday_events:
            parser.error("everyday events need ctdbpyd, and at least the default tolerance")
        campaign = dataclasses.replace(campaign, events=args.event or nas.everyday_events)
        nas.lab.up()
        try:
            with ExitStack() as cleanup:
                return _soak(nas, campaign, args, cleanup)
        finally:
            if args.keep:
                print(f"soak: the cluster is still up: ./dev lab sh --name {nas.lab.name} n0")
            else:
                nas.lab.down()
    except LabError as error:
        print(f"soak: {error}", file=sys.stderr)
    except KeyboardInterrupt:
        print("soak: interrupted", file=sys.stderr)
    return 1


def _check_sites(parser: argparse.ArgumentParser, args: argparse.Namespace) -> None:
    if args.nodes < 3:
        parser.error("--sites needs at least 3 nodes")
    if args.flavour != "ctdbpy" or args.fs not in (None, "shared"):
        parser.error("--sites needs ctdbpyd and the shared directory")
    for name in ("domain", "fencing", "arbiter"):
        if getattr(args, name):
            parser.error(f"--sites cannot be combined with --{name}")


def _soak(nas: Nas, campaign: Campaign, args: argparse.Namespace, cleanup: ExitStack) -> int:
    screen, lines = Screen(), []

    def log(text: str) -> None:
        lines.append(f"{clock_time(time.monotonic())}  {text}")
        sys.stdout.write(f"{lines[-1]}\n")
        sys.stdout.flush()

    screen.step(f"{nas.spec}; seed {campaign.seed}")
    soak, problem = Soak(nas, campaign, log), ""
    cleanup.callback(soak.close)
    try:
        nas.start()
        log("the cluster is set up")
        soak.run()
    except (LabError, KeyboardInterrupt) as error:
        problem = str(error) or "interrupted"
        log(f"cannot go on: {problem}")
    if soak.history.bursts:
        screen.step("Results")
        screen.table(list(report.results(soak)))
    if not problem and not soak.violations:
        return 0
    bursts = [burst for _name, burst, _each in soak.violations] or [
        each.number for each in soak.history.bursts[-1:]
    ]
    burst = min(bursts, default=campaign.first_burst)
    directory = args.logs / f"seed-{campaign.seed}-burst-{burst}-{time.strftime('%Y%m%d-%H%M%S')}"
    replay, diagnosis = _replay_command(args, burst), report.diagnose(soak)
    report.save(soak, directory, {"soak.log": "\n".join([replay, *lines]), "status.txt": diagnosis})
    print(f"\n{diagnosis}\n\nThe logs are in {directory}. To replay from burst {burst}:\n\n    {replay}")
    return 1


def _replay_command(args: argparse.Namespace, burst: int) -> str:
    """Return the command with the options that decide the cluster and its faults."""
    words = ["./dev", "soak", "--seed", str(args.seed), "--from-burst", str(burst)]
    defaults = _parser().parse_args([])
    for name in ("nodes", "samba", "fs", "flavour", "lock", "tolerance"):
        if getattr(args, name) != getattr(defaults, name):
            words += [f"--{name}", str(getattr(args, name))]
    words += [
        f"--{name}" for name in ("domain", "fencing", "arbiter", "sites", "moves") if getattr(args, name)
    ]
    words += [f"--no-{name}" for name in ("nfs", "iscsi") if getattr(args, f"no_{name}")]
    words += [f"--{name}={kind}" for name in ("only", "without", "event") for kind in getattr(args, name)]
    return shlex.join(words)


def _positive(text: str) -> float:
    with suppress(ValueError):
        if float(text) > 0:
            return float(text)
    raise argparse.ArgumentTypeError(f"'{text}' is not a number above 0")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="./dev soak", description=__doc__)
    add = parser.add_argument
    add("--faults", type=_positive, metavar="N", help=f"end after this many (default: {_DEFAULT_FAULTS})")
    add("--minutes", type=_positive, metavar="N", help="begin no burst after this time")
    add("--seed", type=int, default=0, metavar="N", help="decides the faults (default: random)")
    add("--from-burst", type=int, default=1, metavar="N", help="begin with this burst of the seed")
    kinds = [each.value for each in Kind]
    add("--only", action="append", default=[], choices=kinds, metavar="FAULT", help=f"of: {', '.join(kinds)}")
    add("--without", action="append", default=[], choices=kinds, metavar="FAULT", help="leave this one out")
    add(
        "--event",
        action="append",
        default=[],
        choices=EVENTS,
        metavar="NAME",
        help="the fault 'everyday' draws only these events",
    )
    add(
        "--patience",
        type=_positive,
        default=_DEFAULT_PATIENCE_S,
        metavar="SECONDS",
        help="a cluster that is not whole after this time needs a human (default: %(default)g)",
    )
    add(
        "--moves",
        action="store_true",
        help="move all addresses before each burst, which forwards SMB clients",
    )
    add("--keep-going", action="store_true", help="go on after a violation, unless a human is needed")
    add("--keep", action="store_true", help="leave the cluster up")
    add("--name", help="lab name (default: a new one)")
    add("--logs", type=Path, default=_LOGS, metavar="DIRECTORY", help="for a failure (default: .dev/soak)")
    add = parser.add_argument_group(
        "the cluster", "By default it is as `ctdbctl cluster init` makes it."
    ).add_argument
    add(
        "--nodes",
        type=int,
        default=3,
        metavar="N",
        help="two have a cluster lock or --arbiter (default: %(default)s)",
    )
    add("--sites", action="store_true", help="the last node and its clients are behind a WAN link")
    add("--flavour", choices=FLAVOURS, default="ctdbpy", help="debian runs Samba's ctdbd, for comparison")
    add("--no-nfs", action="store_true", help="no export and no NFS clients, as with ctdbd")
    add("--no-iscsi", action="store_true", help="no LUN and no initiator, as with ctdbd")
    add("--fencing", action="store_true", help="fence lost nodes with the lab's power switch")
    add("--lock", help="the cluster lock: a file below /cluster, '!PROGRAM ARGUMENTS', or none")
    add("--tolerance", type=int, metavar="SECONDS", help="PauseTolerance; the faults' times follow it")
    spec.add_options(parser)
    return parser


if __name__ == "__main__":
    sys.exit(main())
