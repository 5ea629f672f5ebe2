# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl demo`: three daemons on loopback, for any user."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path
from typing import Any, Final

import click

from ctdbpy.admin.demo.cluster import NODES, LoopbackCluster
from ctdbpy.admin.demo.result import DemoResult
from ctdbpy.admin.demo.screen import Screen
from ctdbpy.admin.demo.steps import PERSISTENT_DATABASE, Demo
from ctdbpy.cli.ctdbctl.framework.commands import CtlCommand
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.errors import ClientError, CtdbpyError

_LIMITS: Final = """
The daemons only kept track of the public addresses, and put none on an interface. That needs root, and so do
SMB, NFS, iSCSI, a power loss and fencing. In the source tree, './dev demo' shows them as root.
"""


@click.command(cls=CtlCommand)
@click.option("--keep", is_flag=True, help="Leave the daemons up, and say how to use and to end them.")
@click.pass_obj
def demo(session: Session, keep: bool) -> None:
    """Try a cluster of three daemons on this host, without root. It takes about half a minute.

    A record changes its owner, transactions commit, an event script fails, and the leader is killed. The
    exit code is 1 if data is lost, or if a client is not served within 60 s.

    The daemons use loopback and a temporary directory. They change nothing else, and leave a node that runs
    on this host alone.
    """
    wants_data = session.as_json or bool(session.only)
    screen = Screen(sys.stderr if wants_data else sys.stdout)
    try:
        with screen.keepalive(), LoopbackCluster() as cluster:
            result = _run(cluster, screen)
            screen.step("Results")
            screen.table(result.rows)
            _show_answer(session, cluster, result, is_kept=keep)
            # This comes last: a cluster stays only if the user was told how to end it.
            if keep:
                cluster.keep()
    except KeyboardInterrupt:
        raise ClientError("cannot finish the demo: interrupted") from None
    if not result.passed:
        raise ClientError("the demo has failed: see the lines with NO")


def _run(cluster: LoopbackCluster, screen: Screen) -> DemoResult:
    try:
        return Demo(cluster, screen).run()
    except CtdbpyError:
        # The logs are removed with the cluster.
        for pnn in NODES:
            print_note("\n".join([f"--- the log of node {pnn} ends:", *cluster.log_end(pnn)]))
        raise


def _show_answer(session: Session, cluster: LoopbackCluster, result: DemoResult, *, is_kept: bool) -> None:
    checks = [{"check": label, "result": value, "passed": passed} for label, value, passed in result.rows]
    answer: dict[str, Any] = {"passed": result.passed, "checks": checks}
    text = _LIMITS
    if is_kept:
        answer["environment"] = cluster.environment(NODES[0])
        answer["pid"] = cluster.supervisor_pid
        text += _next_commands(cluster)
    session.show(answer, lambda _answer: text, verbatim=True)


def _next_commands(cluster: LoopbackCluster) -> str:
    variables = cluster.environment(NODES[0])
    assignments = " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items())
    ctdbctl = _own_command()
    return f"""
== The daemons are still up. Try:
   export {assignments}
   {ctdbctl} status
   {ctdbctl} db cat {PERSISTENT_DATABASE}
   touch {shlex.quote(str(cluster.fault_file(NODES[1])))}; sleep 5; {ctdbctl} why

Do not add shares, exports, LUNs or users there: those commands act on this host's own servers and accounts.

== To end them, and remove their files:
   kill {cluster.supervisor_pid}; unset {" ".join(variables)}
"""


def _own_command() -> str:
    """Return how the user's shell can run this program."""
    program = Path(sys.argv[0])
    if program.name != "ctdbctl":
        return shlex.join([sys.executable, "-P", "-m", "ctdbpy.cli"])
    if shutil.which("ctdbctl") == str(program):
        return "ctdbctl"
    return shlex.quote(os.path.abspath(program))
