# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev lab`: builds a lab that stays up, and controls it from a shell."""

from __future__ import annotations

import argparse
import os
import shlex
import signal
import sys
from collections.abc import Callable

from ctdbpy.errors import LabError
from ctdbpy.lab import services
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces import state_dirs
from ctdbpy.lab.stack import Stack, StackSpec, spec

_DEFAULT_LAB_NAME = "lab"
_FOREVER_S = 10.0 * 365 * 86400


def main() -> int:
    """Run one command. An error is printed to stderr as one line, with exit code 1."""
    arguments = _parser().parse_args()
    action: Callable[[argparse.Namespace], int] = arguments.action
    try:
        return action(arguments)
    except LabError as error:
        print(f"lab: {error}", file=sys.stderr)
        return 1


def _up(arguments: argparse.Namespace) -> int:
    if stack_spec := spec.from_options(arguments, arguments.nodes):
        return _up_stack(arguments, stack_spec)
    lab = Lab(arguments.name, arguments.nodes, arguments.clients, stays_up=True)
    cluster = None
    if arguments.flavour in services.FLAVOURS:
        remote = lab.nodes[max(len(lab.nodes) - arguments.remote, 1) :]
        cluster = services.Cluster(
            lab,
            arguments.flavour,
            fencing=arguments.fencing,
            cluster_file=arguments.fencing,
            priority=True,
            tolerates_pauses=True,
            remote=remote,
        )
    elif arguments.fencing:
        raise LabError("cannot fence bare hosts: only the cluster daemon can do that; add --flavour ctdbpy")
    lab.up()
    if cluster is not None:
        cluster.configure()
        for host in lab.nodes:
            cluster.start(host)
        cluster.wait_healthy()
        samba = services.Samba(lab)
        samba.configure()
        for host in lab.nodes:
            samba.start(host)
    return _status(arguments)


def _up_stack(arguments: argparse.Namespace, stack_spec: StackSpec) -> int:
    if arguments.flavour == "none" or arguments.remote:
        raise LabError("cannot combine --samba, --fs or --domain with '--flavour none' or --remote")
    stack = Stack(
        stack_spec,
        arguments.flavour or "ctdbpy",
        name=arguments.name,
        clients=arguments.clients,
        stays_up=True,
        fencing=arguments.fencing,
        cluster_file=arguments.fencing,
    )
    stack.lab.up()
    print(f"lab: starting {stack_spec} (up to two minutes)", file=sys.stderr)
    stack.start()
    _status(arguments)
    print(f"//{stack.addresses[0]}/{stack.share} is open to {stack.user}, password {services.PASSWORD}")
    return 0


def _sh(arguments: argparse.Namespace) -> int:
    argv = arguments.command or ["bash"]
    if sys.stdin.isatty():
        # A host's session cannot use the terminal of this session, so script(1) makes one for it.
        argv = ["script", "-qec", shlex.join(argv), "/dev/null"]
    streams = (sys.stdin.buffer, sys.stdout.buffer, sys.stderr.buffer)
    environment = {"TERM": os.environ.get("TERM", "dumb")}
    process = Lab.find(arguments.name).connect(arguments.host, argv, streams, env=environment)
    try:
        code = process.wait(timeout_s=_FOREVER_S)
    except KeyboardInterrupt:
        code = -signal.SIGINT
    finally:
        process.close()
    return 128 - code if code < 0 else code


def _down(arguments: argparse.Namespace) -> int:
    names = [state_dir.name for state_dir in state_dirs.list_all()] if arguments.all else [arguments.name]
    for name in names:
        Lab.find(name).down()
        print(f"lab '{name}' is down")
    return 0


def _status(arguments: argparse.Namespace) -> int:
    for row in Lab.find(arguments.name).status():
        addresses = " ".join(f"{side}={address}" for side, address in row["addresses"].items())
        cuts = " ".join(f"{side}-cut({manner})" for side, manner in row["cuts"].items())
        cuts += "".join(f" {side}-line({distance})" for side, distance in row["distances"].items())
        host = f"{row['name']:<5} {row['power']:<7} {row['processes']:>4} processes"
        print(f"{host}  {addresses} {cuts}".rstrip())
    return 0


def _delay(lab: Lab, arguments: argparse.Namespace) -> None:
    lab.delay(
        arguments.host.split(","),
        arguments.ms,
        jitter_ms=arguments.jitter,
        loss_percent=arguments.loss,
        side=arguments.side,
    )


def _sweep(_arguments: argparse.Namespace) -> int:
    for name in state_dirs.sweep():
        print(f"lab '{name}' was a leftover and is gone")
    return 0


def _with_lab(action: Callable[[Lab, argparse.Namespace], None]) -> Callable[[argparse.Namespace], int]:
    def run(arguments: argparse.Namespace) -> int:
        action(Lab.find(arguments.name), arguments)
        return 0

    return run


def _with_host(action: Callable[[Lab, str], None]) -> Callable[[Lab, argparse.Namespace], None]:
    return lambda lab, arguments: action(lab, arguments.host)


def _parser() -> argparse.ArgumentParser:
    named = argparse.ArgumentParser(add_help=False)
    named.add_argument(
        "--name", default=_DEFAULT_LAB_NAME, help="which lab, when there are several (default: %(default)s)"
    )
    parser = argparse.ArgumentParser(prog="./dev lab", description="A cluster of namespaces on this machine.")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")

    def add(
        name: str, action: Callable[[argparse.Namespace], int], description: str
    ) -> argparse.ArgumentParser:
        command = commands.add_parser(name, parents=[named], help=description, description=description)
        command.set_defaults(action=action)
        return command

    up = add("up", _up, "build a lab of N nodes n0, n1 ... and start a cluster with Samba on it")
    up.add_argument("nodes", type=int, metavar="N")
    up.add_argument(
        "--clients", type=int, default=1, metavar="M", help="client hosts c0, c1 ... (default: 1)"
    )
    up.add_argument(
        "--flavour",
        choices=[*services.FLAVOURS, "none"],
        help="cluster daemon to run (default: ctdbpy with --samba, --fs or --domain; otherwise none)",
    )
    up.add_argument(
        "--remote", type=int, default=0, metavar="N", help="the last N nodes are at a remote site"
    )
    up.add_argument("--fencing", action="store_true", help="fence a lost node before the others take over")
    spec.add_options(up)
    sh = add("sh", _sh, "run a command on a host, or a shell")
    sh.add_argument("host", metavar="HOST")
    sh.add_argument("command", nargs=argparse.REMAINDER, metavar="CMD")
    cut = add(
        "cut", _with_lab(lambda lab, a: lab.cut(a.host, a.side, manner=a.manner)), "cut a host's cables"
    )
    cut.add_argument("host", metavar="HOST")
    cut.add_argument("side", choices=["private", "public", "all"])
    cut.add_argument(
        "--silent",
        action="store_const",
        const="silent",
        default="pulled",
        dest="manner",
        help="lose packets only; the host still sees a carrier",
    )
    delay = add("delay", _with_lab(_delay), "move hosts to another site, behind an emulated WAN link")
    delay.add_argument("host", metavar="HOST", help="one host, or several (n2,n3) with no delay between them")
    delay.add_argument("ms", type=float, metavar="MS", help="RTT to all other hosts; 0 removes the link")
    delay.add_argument("jitter", type=float, nargs="?", default=0.0, metavar="JITTER", help="ms, each way")
    delay.add_argument(
        "loss", type=float, nargs="?", default=0.0, metavar="LOSS", help="%%; 100 cuts the link"
    )
    delay.add_argument("--side", choices=["private", "public", "all"], default="private")
    simple: list[tuple[str, Callable[[Lab, str], None], str]] = [
        ("power-off", Lab.power_off, "kill every process of a host at once"),
        ("power-on", Lab.power_on, "boot a host with the disk it had"),
        ("mend", Lab.mend, "connect all cables of a host again"),
        ("freeze", Lab.freeze, "pause a host: stop all its processes"),
        ("thaw", Lab.thaw, "resume a paused host"),
    ]
    for name, action, description in simple:
        command = add(name, _with_lab(_with_host(action)), description)
        command.add_argument("host", metavar="HOST")
    add("status", _status, "show the hosts")
    down = add("down", _down, "take a lab down and remove all of it")
    down.add_argument("--all", action="store_true", help="every lab on this machine, also those in use")
    add("sweep", _sweep, "remove labs that were left behind by dead owners; labs in use stay")
    return parser


if __name__ == "__main__":
    sys.exit(main())
