# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev demo`: a cluster at work on one machine, with checks. Exit code 0 if all of them pass, else 1."""

from __future__ import annotations

import argparse
import sys

from ctdbpy.errors import LabError
from ctdbpy.lab.demo import endurance, steps
from ctdbpy.lab.demo.cluster import NODES, LocalStage, StackStage
from ctdbpy.lab.demo.screen import Screen
from ctdbpy.lab.namespaces import state_dirs
from ctdbpy.lab.stack import spec

_NAME = "demo"


def main() -> int:
    """Run the demo and return its exit code."""
    parser = _parser()
    given = parser.parse_args()
    wanted = spec.from_options(given, NODES)
    if wanted and given.minutes:
        parser.error(
            "--minutes does not go with --samba, --fs or --domain: ./dev bench clients has their faults"
        )
    screen = Screen()
    name: str = given.name
    if state_dirs.find(name) is not None:
        print(
            f"demo: a cluster of an earlier demo is up: take it down with ./dev lab down --name {name}",
            file=sys.stderr,
        )
        return 1
    is_good = False
    try:
        stage = (
            StackStage(wanted, name, stays_up=given.keep)
            if wanted
            else LocalStage(name, stays_up=given.keep, for_administrators=bool(given.minutes))
        )
        stage.lab.up()
        try:
            if isinstance(stage, LocalStage) and given.minutes:
                result = endurance.endure(stage, screen, given.minutes * 60.0, given.seed)
            else:
                result = steps.play(stage, screen, given.mailboxes)
            screen.step("Results")
            is_good = result.is_good
        except (LabError, KeyboardInterrupt) as error:
            screen.say(f"cannot go on: {error if isinstance(error, LabError) else 'interrupted'}")
            for host in stage.lab.nodes if isinstance(error, LabError) else ():
                print(f"--- the log of {host} ends:\n{stage.cluster.log_end(host)}", file=sys.stderr)
            return 1
        finally:
            stage.close()
            if not given.keep:
                stage.lab.down()
        if not given.keep:
            left = state_dirs.find(name)
            result.add("left behind", f"'{left.root}'" if left else "nothing", left is None)
            is_good = result.is_good
        screen.table(result.rows)
        if given.keep:
            screen.step("The cluster is still up. Try:")
            print(steps.next_commands(name))
    except LabError as error:
        print(f"demo: {error}", file=sys.stderr)
        return 1
    return 0 if is_good else 1


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="./dev demo", description=__doc__)
    parser.add_argument("--keep", action="store_true", help="leave the cluster up, and say what to try on it")
    parser.add_argument(
        "--mailboxes",
        type=int,
        default=60,
        metavar="N",
        help="how large the store is (default: %(default)s)",
    )
    parser.add_argument("--name", default=_NAME, help="lab name, to run several demos (default: %(default)s)")
    parser.add_argument(
        "--minutes",
        type=float,
        default=0,
        metavar="N",
        help="endurance test: constant load, with a fault or an administrator's action every 30 s",
    )
    parser.add_argument(
        "--seed", type=int, default=0, metavar="N", help="for the order of faults (default: random)"
    )
    spec.add_options(parser)
    return parser


if __name__ == "__main__":
    sys.exit(main())
