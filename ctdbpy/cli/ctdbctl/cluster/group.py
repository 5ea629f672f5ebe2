# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster`: commands about the leader, recoveries, lmasters and the cluster lock."""

from __future__ import annotations

import click

from ctdbpy.admin.commands import cluster as commands
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group, node_option, prints_result, wait_option
from ctdbpy.cli.ctdbctl.framework.session import Session

cluster = group(
    "A new cluster; leader, recovery, lmasters, cluster lock, cluster key, sites.",
    "ctdbpy.cli.ctdbctl.cluster.new_host",
    "ctdbpy.cli.ctdbctl.cluster.init",
    "ctdbpy.cli.ctdbctl.cluster.key",
    "ctdbpy.cli.ctdbctl.cluster.sites",
    aliases={"lock": "lock-status"},
)


@cluster.command("leader")
@prints_result
def leader(session: Session) -> commands.Leader:
    """Show which node is the leader."""
    return session.run(commands.leader)


@cluster.command("lmasters")
@node_option
@prints_result
def lmasters(session: Session, node: int | None) -> commands.Lmasters:
    """Show the vnnmap: its generation and its lmasters."""
    return session.run(commands.lmasters, node=node)


@cluster.command("mode")
@node_option
@prints_result
def mode(session: Session, node: int | None) -> commands.Mode:
    """Show whether a recovery is in progress."""
    return session.run(commands.mode, node=node)


@cluster.command("lock-status")
@node_option
@prints_result
def lock(session: Session, node: int | None) -> Answer:
    """Show the cluster lock that a leader has to hold, and the node that holds it."""
    found = session.run(commands.lock_status, node=node)
    return {"lock": None} if found.lock is None else to_json_data(found)


@cluster.command("recover")
@node_option
@wait_option
@click.pass_obj
def recover(session: Session, node: int | None) -> None:
    """Run a recovery of the databases. Clients wait for a moment, and no data is lost."""
    session.show_result(session.run(commands.recover, node=node, wait=session.wait is not False))
