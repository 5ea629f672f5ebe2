# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl share`: SMB shares."""

from __future__ import annotations

import os
import subprocess
from typing import Final

import click

from ctdbpy.admin.commands.scripts import event_paths
from ctdbpy.admin.ssh import LOCAL, query_ctdbctl
from ctdbpy.cli.ctdbctl.framework.commands import Group, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import NodeFlag

_TIMEOUT_S: Final = 180.0


@click.group(cls=Group)
def share() -> None:
    """SMB shares."""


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
        session.done(_run_step(step, name))
        return
    hosts = _hosts(session, this_node=this_node)
    if off:
        _run_on_hosts(session, hosts, _step_args("off", name))
        session.done(f"new connections to {name!r} get no persistent handles")
        return
    kinds = _run_on_hosts(session, hosts, _step_args("try", name))
    if len(kinds) > 1:
        raise ClientError(
            f"cannot change {name!r}: only some nodes have Samba 4.25; upgrade the others first"
        )
    (kind,) = kinds
    question = f"Programs on the nodes will no longer see the locks of {name!r}"
    if kind == "persistent":
        question += ". For the first such share smbd restarts, which ends all SMB connections"
    session.confirm(question)
    if kind == "persistent":
        _run_on_hosts(session, hosts, _step_args("on", name), ["script", "enable", "47.samba-dcerpcd"])
        text = f"{name!r} is continuously available for new connections"
    else:
        _run_on_hosts(session, hosts, _step_args("on", name))
        text = f"{name!r} has durable handles, which survive a drain; the loss of a node needs Samba 4.25"
    session.done(text, handles=kind)


def _hosts(session: Session, *, this_node: bool) -> dict[int, str]:
    with session.cluster() as cluster:
        own = cluster.connection.pnn
        nodes = [node for node in cluster.nodes() if node.pnn == own or not this_node]
    for node in nodes:
        if node.flags & NodeFlag.INACTIVE and not node.flags & NodeFlag.DELETED:
            raise ClientError(f"cannot change the share: node {node.pnn} is out of service; see --this-node")
    return {
        node.pnn: LOCAL if node.pnn == own else node.address.host
        for node in nodes
        if not node.flags & NodeFlag.DELETED
    }


def _step_args(step: str, name: str) -> list[str]:
    return ["share", "continuous", "--step", step, "--", name]


def _run_on_hosts(session: Session, hosts: dict[int, str], *commands: list[str]) -> set[object]:
    """Run idempotent commands on one node after the other, and return their answers."""
    answers = set()
    for pnn, address in hosts.items():
        session.progress(f"node {pnn}")
        try:
            for args in commands:
                answers.add(query_ctdbctl(address, ["--json", *args], timeout_s=_TIMEOUT_S)["done"])
        except ClientError as error:
            raise ClientError(f"node {pnn}: {error}; fix that, and run the command again") from None
    session.clear_progress()
    return answers


def _run_step(step: str, name: str) -> str:
    """Have 50.samba do the work, because it knows how this node runs Samba. The caller has a timeout."""
    paths = event_paths()
    script = paths.event_scripts / "50.samba.script"
    if not os.access(script, os.X_OK):
        raise ClientError(f"cannot change {name!r}: the event script 50.samba is not enabled")
    result = subprocess.run(
        [script, "continuous", step, name],
        env={**os.environ, "CTDB_BASE": str(paths.etc)},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    lines = (result.stdout or result.stderr).splitlines()
    if result.returncode or not lines:
        reason = lines[-1] if lines else f"'{script}' is not the script of this release"
        raise ClientError(f"cannot change {name!r}: {reason}")
    return lines[0]
