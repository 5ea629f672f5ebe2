# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl node`: show and change the states of nodes."""

from __future__ import annotations

from typing import Final

import click

from ctdbpy.admin.commands import confirmation, drains, nodes
from ctdbpy.cli.ctdbctl.framework.commands import (
    NODE,
    Answer,
    group,
    node_argument,
    wait_option,
    watch_option,
    yes_option,
)
from ctdbpy.cli.ctdbctl.framework.derived import confirm, derive
from ctdbpy.cli.ctdbctl.framework.drain_options import CLIENTS_LIMIT
from ctdbpy.cli.ctdbctl.framework.quantities import SECONDS
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.status import format_nodes
from ctdbpy.client.names import no_such_node
from ctdbpy.maintenance.drain import HEALTH_TIMEOUT_S
from ctdbpy.wire.constants import flags_named

_DRAIN_STEPS: Final = {
    "addresses": "still serves {addresses_left} addresses",
    "clients": "waits for {connections} connections with {total} open files",
    "stopping": "is being stopped",
    "done": "is out of service",
}

node = group(
    "Nodes: states, draining, adding, running commands.",
    "ctdbpy.cli.ctdbctl.node.counters",
    "ctdbpy.cli.ctdbctl.node.daemon",
    "ctdbpy.cli.ctdbctl.node.enrolment",
    "ctdbpy.cli.ctdbctl.node.hosts",
    sections={
        "Take a node out of service and back": ("ok-to-stop", "drain", "resume"),
        "While a drain waits": ("list-drains", "extend-drain", "cut-drain", "give-up-drain"),
        "Add and remove": ("add", "replace", "remove"),
        "Show states and counters": ("list", "uptime", "statistics"),
        "Special cases": ("disable", "shutdown", "confirm-off"),
    },
    plumbing=(
        *("enable", "stop", "continue", "ban", "unban", "status", "history", "statistics-reset", "file"),
        *("memory", "pid", "ping", "pnn", "port-free", "process", "runstate"),
    ),
)


@node.command("status")
@supports_api
@click.argument("chosen", type=NODE, nargs=-1, metavar="[NODE]...")
@watch_option
@click.pass_obj
def status(session: Session, chosen: tuple[int, ...]) -> int:
    """Show the states of nodes, this one's by default, and exit with them.

    The exit code has the bits 1 disconnected, 2 unhealthy, 4 disabled, 8 banned and 32 stopped of all
    nodes asked about.
    """
    found = session.run(nodes.list_).nodes
    pnns = chosen or tuple(each.node for each in found if each.this_node)
    states = {each.node: each for each in found}
    for pnn in pnns:
        if pnn not in states:
            raise no_such_node(pnn, states, session.names)
    _show_nodes(session, nodes.NodeList(tuple(each for each in found if each.node in pnns)))
    code = 0
    for pnn in pnns:
        code |= flags_named(states[pnn].state)
    return code


@node.command("ban")
@supports_api
@node_argument
@click.option(
    "--seconds",
    type=SECONDS,
    metavar="TIME",
    help="For how long: 300, 5min, 1h. Default: the tunable RecoveryBanPeriod.",
)
@yes_option
@wait_option
@click.pass_obj
def ban(session: Session, node: int | None, seconds: int | None) -> None:
    """Keep a node out of the cluster for some time."""
    if seconds is None:
        # Imported here because no other command of this group needs it.
        from ctdbpy.admin.commands.configuration import get_tunable

        seconds = session.run(get_tunable, tunable="RecoveryBanPeriod").value
    confirm(session, nodes.ban, node=node, seconds=seconds)
    session.show_result(session.run(nodes.ban, seconds=seconds, node=node, wait=session.wait is not False))


@node.command("resume")
@supports_api
@node_argument
@click.option(
    "--health-limit",
    type=click.FloatRange(0),
    metavar="SECONDS",
    help=f"Fail if the node is not healthy within this time. Default with --wait: {HEALTH_TIMEOUT_S:g}.",
)
@wait_option
@click.pass_obj
def resume(session: Session, node: int | None, health_limit: float | None) -> None:
    """Take a node back into service, if it was drained, stopped, disabled or banned.

    If the node does not become healthy, that is a warning. With --wait or --health-limit it is an error.
    """
    limit_s = health_limit or (HEALTH_TIMEOUT_S if session.wait else 0.0)
    session.show_result(
        session.run(nodes.resume, node=node, health_limit_s=limit_s, wait=session.wait is not False)
    )


def _show_nodes(session: Session, result: nodes.NodeList) -> None:
    session.show(result, lambda answer: format_nodes(answer["nodes"]))


def _show_drains(session: Session, result: drains.DrainList) -> None:
    session.show(
        result, lambda answer: "".join(map(_format_drain, answer["drains"])) or "no node is in maintenance\n"
    )


def _format_drain(drain: Answer) -> str:
    state = _DRAIN_STEPS.get(drain["step"], "{step}").format_map(drain)
    reason = f": {drain['reason']}" if drain["reason"] else ""
    lines = [f"node {drain['node']} {state}", f"  drained by {drain['by']} at {drain['began_at']}{reason}"]
    if drain["deadline_at"]:
        lines.append(f"  {'gives up' if drain['gives_up'] else 'cuts off'} at {drain['deadline_at']}")
    lines += [f"  '{each['path']}' of {each['user']} at {each['client']}" for each in drain["holders"]]
    lines += [f"  warning: {each}" for each in drain["warnings"]]
    return "".join(f"{each}\n" for each in lines)


def _show_stop_check(session: Session, result: confirmation.StopCheck) -> int:
    session.show(result, lambda answer: f"{answer['text']}\n")
    return int(not result.is_ok)


derive(
    node,
    confirmation.ok_to_stop,
    positional=["nodes"],
    show=_show_stop_check,
    epilog="The exit code is 0 only if it is ok.",
)
derive(node, nodes.list_, watch=True, show=_show_nodes)
derive(
    node,
    nodes.drain,
    positional=["node"],
    wait=True,
    overrides={"clients_limit_s": CLIENTS_LIMIT},
)
derive(node, drains.list_, "list-drains", watch=True, show=_show_drains)
derive(
    node,
    drains.extend,
    "extend-drain",
    overrides={"seconds": {"type": SECONDS, "metavar": "TIME", "help": "How much longer: 90, 10min, 8h."}},
)
derive(node, drains.cut, "cut-drain")
derive(node, drains.give_up, "give-up-drain")
derive(node, nodes.disable, positional=["node"])
derive(node, nodes.enable, positional=["node"])
derive(node, nodes.stop, positional=["node"])
derive(node, nodes.continue_, positional=["node"])
derive(node, nodes.unban, positional=["node"])
derive(node, nodes.shutdown, positional=["node"], wait=False)
derive(node, nodes.confirm_off)
