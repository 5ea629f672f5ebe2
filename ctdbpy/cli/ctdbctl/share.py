# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl share`: SMB shares."""

from __future__ import annotations

import click

from ctdbpy.admin.shares import continuous as shares
from ctdbpy.cli.ctdbctl.framework.commands import group, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session

share = group("SMB shares.")


@share.command("continuous")
@click.argument("name", metavar="SHARE")
@click.option("--off", is_flag=True, help="Grant no persistent handles on it any more. Other settings stay.")
@click.option("--this-node", is_flag=True, help="Change only this node. The others are reached by ssh.")
@click.option("--step", type=click.Choice(["try", "on", "off"]), hidden=True)
@yes_option
@click.pass_obj
def continuous(session: Session, name: str, off: bool, this_node: bool, step: str | None) -> None:
    """Make a share continuously available: its open files and locks survive the loss of a node.

    That needs Samba 4.25. With an older one the share gets durable handles, which survive a drain.
    """
    if step:
        session.done(shares.run_local_step(step, name))
        return
    with session.cluster() as cluster:
        hosts = shares.active_hosts(cluster, this_node=this_node)
    if off:
        shares.disable_handles(hosts, name, session.progress)
        session.done(f"new connections to {name!r} get no persistent handles")
        return
    kind = shares.supported_handles(hosts, name, session.progress)
    session.clear_progress()
    question = f"Programs on the nodes will no longer see the locks of {name!r}"
    if kind == "persistent":
        question += ". For the first such share smbd restarts, which ends all SMB connections"
    session.confirm(question)
    shares.enable_handles(hosts, name, kind, session.progress)
    if kind == "persistent":
        text = f"{name!r} is continuously available for new connections"
    else:
        text = f"{name!r} has durable handles, which survive a drain; the loss of a node needs Samba 4.25"
    session.done(text, handles=kind)
