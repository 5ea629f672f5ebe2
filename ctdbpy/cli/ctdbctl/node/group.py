# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl node`: show and change the states of nodes."""

from __future__ import annotations

import click

from ctdbpy.admin.commands import nodes
from ctdbpy.admin.commands.confirmations import QUESTIONS
from ctdbpy.admin.drain import CLIENTS_TIMEOUT_S
from ctdbpy.cli.ctdbctl.framework.commands import (
    NODE,
    group,
    node_argument,
    wait_option,
    watch_option,
    yes_option,
)
from ctdbpy.cli.ctdbctl.framework.quantities import SECONDS
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.status import format_nodes
from ctdbpy.client.names import no_such_node
from ctdbpy.wire.constants import flags_named

node = group(
    "Nodes: states, draining, roles, counters, running commands.",
    "ctdbpy.cli.ctdbctl.node.counters",
    "ctdbpy.cli.ctdbctl.node.daemon",
    "ctdbpy.cli.ctdbctl.node.hosts",
    "ctdbpy.cli.ctdbctl.node.fence",
    sections={
        "Take a node out of service and back": ("drain", "resume"),
        "Show states and counters": ("list", "status", "uptime", "statistics", "history"),
        "Special cases (resume undoes disable, stop and ban, too)": (
            *("disable", "enable", "stop", "continue", "ban", "unban", "shutdown", "confirm-off"),
        ),
    },
    aliases={"roles": "role"},
)


# -- states -----------------------------------------------------------------------------------------


@node.command("list")
@watch_option
@click.pass_obj
def list_(session: Session) -> None:
    """Show all nodes: state, since when, and why."""
    session.show(session.run(nodes.list_), lambda shown: format_nodes(shown["nodes"]))


@node.command("status")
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
    shown = nodes.NodeList(tuple(each for each in found if each.node in pnns))
    session.show(shown, lambda answer: format_nodes(answer["nodes"]))
    code = 0
    for pnn in pnns:
        code |= flags_named(states[pnn].state)
    return code


@node.command("disable")
@node_argument
@yes_option
@wait_option
@click.pass_obj
def disable(session: Session, node: int | None) -> None:
    """Move all public addresses away from a node. It stays in the cluster."""
    session.confirm(QUESTIONS[nodes.disable].format(node=_node_label(node)))
    session.show_result(session.run(nodes.disable, node=node, wait=session.wait is not False))


@node.command("enable")
@node_argument
@wait_option
@click.pass_obj
def enable(session: Session, node: int | None) -> None:
    """Let a node serve public addresses again."""
    session.show_result(session.run(nodes.enable, node=node, wait=session.wait is not False))


@node.command("stop")
@node_argument
@yes_option
@wait_option
@click.pass_obj
def stop(session: Session, node: int | None) -> None:
    """Take a node out of the cluster at once. `drain` lets its clients leave first."""
    session.confirm(QUESTIONS[nodes.stop].format(node=_node_label(node)))
    session.show_result(session.run(nodes.stop, node=node, wait=session.wait is not False))


@node.command("continue")
@node_argument
@wait_option
@click.pass_obj
def continue_(session: Session, node: int | None) -> None:
    """Take a stopped node back into the cluster."""
    session.show_result(session.run(nodes.continue_, node=node, wait=session.wait is not False))


@node.command("ban")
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
    session.confirm(QUESTIONS[nodes.ban].format(node=_node_label(node), seconds=seconds))
    session.show_result(session.run(nodes.ban, seconds=seconds, node=node, wait=session.wait is not False))


@node.command("unban")
@node_argument
@wait_option
@click.pass_obj
def unban(session: Session, node: int | None) -> None:
    """Lift a ban."""
    session.show_result(session.run(nodes.unban, node=node, wait=session.wait is not False))


@node.command("drain")
@node_argument
@click.option(
    "--clients-limit",
    type=click.FloatRange(0),
    default=CLIENTS_TIMEOUT_S,
    show_default=True,
    metavar="SECONDS",
    help="How long clients have to leave.",
)
@click.option(
    "--force", is_flag=True, help="Continue if clients stay, or if no other node can serve an address."
)
@yes_option
@wait_option
@click.pass_obj
def drain(session: Session, node: int | None, clients_limit: float, force: bool) -> None:
    """Take a node out of service gracefully: move its addresses, let its clients leave, then stop it."""
    session.confirm(QUESTIONS[nodes.drain].format(node=_node_label(node)))
    session.show_result(session.run(nodes.drain, node=node, clients_limit_s=clients_limit, force=force))


@node.command("resume")
@node_argument
@wait_option
@click.pass_obj
def resume(session: Session, node: int | None) -> None:
    """Take a node back into service, if it was drained, stopped, disabled or banned."""
    session.show_result(session.run(nodes.resume, node=node))


@node.command("shutdown")
@node_argument
@yes_option
@click.pass_obj
def shutdown(session: Session, node: int | None) -> None:
    """Shut down a node's daemon. Its public addresses and records go to the other nodes."""
    session.confirm(QUESTIONS[nodes.shutdown].format(node=_node_label(node)))
    session.show_result(session.run(nodes.shutdown, node=node, wait=session.wait is not False))


def _node_label(pnn: int | None) -> str:
    return "this node" if pnn is None else f"node {pnn}"
