# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev demo`: a cluster at work on one machine, with checks.

The exit code is 1 if data is lost, a lock has two holders, or a client is not served within 60 s.
"""

from __future__ import annotations

import argparse
import sys

from ctdbpy.admin.demo.screen import Screen
from ctdbpy.errors import LabError
from ctdbpy.lab.demo import steps
from ctdbpy.lab.demo.cluster import NODES, LocalDemoCluster, StackDemoCluster
from ctdbpy.lab.namespaces import state_dirs
from ctdbpy.lab.soak import __main__ as soak
from ctdbpy.lab.stack import spec

_NAME = "demo"


def main() -> int:
    """Run the demo and return its exit code."""
    parser = _parser()
    args = parser.parse_args()
    if args.mailboxes < 1:
        parser.error("--mailboxes has to be at least 1")
    if args.minutes:
        return soak.main(_soak_options(args))
    screen = Screen()
    with screen.keepalive():
        return _run(args, screen)


def _run(args: argparse.Namespace, screen: Screen) -> int:
    stack_spec = spec.from_options(args, NODES)
    name: str = args.name
    if state_dirs.find(name) is not None:
        print(
            f"demo: a cluster of an earlier demo is up: take it down with ./dev lab down --name {name}",
            file=sys.stderr,
        )
        return 1
    screen.step(f"The lab starts: {NODES} nodes and a client, each in namespaces of its own")
    try:
        demo = (
            StackDemoCluster(stack_spec, name, stays_up=args.keep, fencing=args.fencing)
            if stack_spec
            else LocalDemoCluster(name, stays_up=args.keep, fencing=args.fencing)
        )
        demo.lab.up()
        try:
            result = steps.run(demo, screen, args.mailboxes)
            screen.step("Results")
        except (LabError, KeyboardInterrupt) as error:
            screen.log(f"cannot go on: {error if isinstance(error, LabError) else 'interrupted'}")
            for host in demo.lab.nodes if isinstance(error, LabError) else ():
                print(f"--- the log of {host} ends:\n{demo.cluster.log_end(host)}", file=sys.stderr)
            return 1
        finally:
            demo.close()
            if not args.keep:
                demo.lab.down()
        if not args.keep:
            leftover = state_dirs.find(name)
            result.add("left behind", f"'{leftover.root}'" if leftover else "nothing", leftover is None)
        screen.table(result.rows)
        if args.keep:
            screen.step("The cluster is still up. Try:")
            print(steps.next_commands(name))
    except LabError as error:
        print(f"demo: {error}", file=sys.stderr)
        return 1
    return 0 if result.passed else 1


def _soak_options(args: argparse.Namespace) -> list[str]:
    names = ("minutes", "seed", "name", "samba", "fs")
    options = [f"--{name}={getattr(args, name)}" for name in names if getattr(args, name)]
    return options + [f"--{name}" for name in ("keep", "domain") if getattr(args, name)]


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="./dev demo", description=__doc__)
    parser.add_argument("--keep", action="store_true", help="leave the cluster up, and say what to try on it")
    parser.add_argument(
        "--fencing",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="the lab's power switch is the nodes' fence device; without it, failover takes 11 s more",
    )
    parser.add_argument(
        "--mailboxes",
        type=int,
        default=steps.MAILBOXES,
        metavar="N",
        help="how large the store is (default: %(default)s)",
    )
    parser.add_argument("--name", default=_NAME, help="lab name, to run several demos (default: %(default)s)")
    parser.add_argument(
        "--minutes",
        type=float,
        default=0,
        metavar="N",
        help="run ./dev soak for this time instead",
    )
    parser.add_argument(
        "--seed", type=int, default=0, metavar="N", help="for the faults of --minutes (default: random)"
    )
    spec.add_options(parser)
    return parser


if __name__ == "__main__":
    sys.exit(main())
