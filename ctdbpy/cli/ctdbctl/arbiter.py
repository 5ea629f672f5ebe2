# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl arbiter`: give two nodes a third vote, or take it away."""

from __future__ import annotations

import os

import click

from ctdbpy.admin.configuration import arbiter as setup
from ctdbpy.cli.ctdbctl.framework.commands import group, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError

arbiter = group("The arbiter: a third vote for a cluster of two nodes.")


@arbiter.command("add")
@click.argument("host", metavar="HOST[:PORT]")
@yes_option
@click.pass_obj
def add(session: Session, host: str) -> None:
    """Make HOST the arbiter. The quorum becomes a majority of the two nodes and the arbiter.

    Run it on a node, as root, while both nodes serve. HOST needs the package ctdbpy, and root must be able to
    log in there and on the other node by ssh without a password. No daemon restarts.

    Repeat the command after HOST was reinstalled. Give another HOST to replace the arbiter.
    """
    paths, endpoint = _paths(), setup.parse_host(host)
    session.confirm(f"{endpoint} becomes the arbiter; clients wait for one recovery")
    with session.cluster() as cluster:
        setup.add(cluster, paths, endpoint)
    session.done(f"{endpoint} is the arbiter; it votes while the cluster has two nodes", arbiter=endpoint)


@arbiter.command("remove")
@yes_option
@click.pass_obj
def remove(session: Session) -> None:
    """Do without the arbiter. The cluster lock is then the quorum of two nodes.

    Run it on a node, as root, while both nodes serve. The arbiter need not answer. No daemon restarts.
    """
    paths = _paths()
    session.confirm("the nodes will do without their arbiter; clients wait for one recovery")
    with session.cluster() as cluster:
        warnings = setup.remove(cluster, paths)
    for text in warnings:
        print_note(f"WARNING: {text}")
    session.done("the arbiter is removed", warnings=warnings)


def _paths() -> Paths:
    paths = Paths.from_environment(os.environ)
    if os.geteuid() != 0 and not paths.test_mode:
        raise ClientError("cannot change the arbiter: run this as root")
    return paths
