# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl node confirm-off`: an administrator confirms that a node is off if the fence command fails."""

from __future__ import annotations

import click

from ctdbpy.admin.commands import nodes
from ctdbpy.admin.commands.confirmations import QUESTIONS
from ctdbpy.cli.ctdbctl.framework.commands import NODE, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.node.group import node


@node.command("confirm-off")
@click.argument("pnn", type=NODE, metavar="NODE")
@yes_option
@click.pass_obj
def confirm_off(session: Session, pnn: int) -> None:
    """Confirm that a lost node is off, if the fence command fails. The other nodes then continue without it.

    Make sure first that it is off. A node that still runs may overwrite what clients write through other
    nodes from now on.
    """
    session.confirm(QUESTIONS[nodes.confirm_off].format(node=f"node {pnn}"))
    session.show_result(session.run(nodes.confirm_off, node=pnn))
