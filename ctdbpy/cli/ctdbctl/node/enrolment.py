# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl node add`, `replace` and `remove`.

Their work is imported late, because it loads libtdb, which the other commands of this group do not need.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import click

from ctdbpy.cli.ctdbctl.framework.commands import NODE, yes_option
from ctdbpy.cli.ctdbctl.framework.derived import confirm
from ctdbpy.cli.ctdbctl.framework.drain_options import clients_limit_option, give_up_option
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.cli.ctdbctl.node.group import node as nodes
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError

if TYPE_CHECKING:
    from ctdbpy.admin.bootstrap.enrolment import Enrolment

_copy_option = click.option(
    "--copy/--no-copy",
    "copies",
    default=True,
    help="Copy this host's smb.conf, NFS settings, event scripts and their options there (the default).",
)
_skip_option = click.option(
    "--skip-unreachable", is_flag=True, help="Go on without further nodes that cannot be reached."
)
_fence_option = click.option(
    "--fence",
    "fences",
    metavar="DEVICE",
    multiple=True,
    help="A device that can switch the host off, written as in cluster.yaml. Several are tried in order.",
)
_dry_run_option = click.option(
    "--dry-run", is_flag=True, help="Check the host and list the files, but change nothing."
)


@nodes.command("add")
@click.argument("host", metavar="[NAME=]ADDRESS")
@click.option("--site", default="", help="Its site, if the cluster has several. Default: the main site.")
@click.option("--arbiter", metavar="HOST[:PORT]", help="For a second node: make this host the arbiter.")
@click.option(
    "--storage-driver",
    default="",
    metavar="DRIVER",
    help="For a second node: the storage driver, or 'none'. Default: the one that works on both hosts.",
)
@click.option("--no-second-path", is_flag=True, help="Give the node no address in a second network.")
@_fence_option
@_copy_option
@_skip_option
@_dry_run_option
@yes_option
@click.pass_obj
def add(
    session: Session,
    host: str,
    site: str,
    arbiter: str | None,
    storage_driver: str,
    no_second_path: bool,
    fences: tuple[str, ...],
    copies: bool,
    skip_unreachable: bool,
    dry_run: bool,
) -> None:
    """Make a host a further node, and wait until it serves.

    Run it on a node, as root. The host needs the packages, the mount and the accounts of local SMB users,
    and has to let root in by ssh. ADDRESS is its private address.
    """
    from ctdbpy.admin.bootstrap import enrolment
    from ctdbpy.admin.bootstrap.plan import parse_node
    from ctdbpy.admin.configuration.arbiter import parse_host
    from ctdbpy.cli.ctdbctl.cluster.questions import resolve_name
    from ctdbpy.config.yaml.fence_reader import read_levels

    new, paths = parse_node(host, resolve_name(host)), Paths.from_environment(os.environ)
    new_arbiter = parse_host(arbiter) if arbiter else ""
    levels = read_levels(fences, "--fence")
    choices = enrolment.Choices(
        copies, skip_unreachable, site, new_arbiter, storage_driver, not no_second_path, levels
    )
    prepare = partial(enrolment.prepare_new, paths=paths, new=new, choices=choices)
    _enrol(session, paths, prepare, "{address} becomes {title}", dry_run=dry_run)


@nodes.command("replace")
@click.argument("node", type=NODE)
@click.option(
    "--address",
    metavar="ADDRESS",
    help="The new host's private address, if it is another one. The node then gets a new number.",
)
@_fence_option
@_copy_option
@_skip_option
@_dry_run_option
@yes_option
@click.pass_obj
def replace(
    session: Session,
    node: int,
    address: str | None,
    fences: tuple[str, ...],
    copies: bool,
    skip_unreachable: bool,
    dry_run: bool,
) -> None:
    """Set up a new host, or one with an empty disk, as a node that is lost, and wait until it serves.

    The old host has to be off for good. The new one needs what `node add` needs.
    """
    from ctdbpy.admin.bootstrap import enrolment
    from ctdbpy.client.addresses import parse_address
    from ctdbpy.config.yaml.fence_reader import read_levels

    paths = Paths.from_environment(os.environ)
    prepare = partial(
        enrolment.prepare_successor,
        paths=paths,
        pnn=node,
        address="" if address is None else parse_address(address).host,
        choices=enrolment.Choices(copies, skip_unreachable, fences=read_levels(fences, "--fence")),
    )
    question = (
        "the host at {address} becomes {title}; go on only if the old host at {old_address} is off, "
        "and stays off"
    )
    _enrol(session, paths, prepare, question, dry_run=dry_run)


@nodes.command("remove")
@supports_api
@click.argument("node", type=NODE)
@clients_limit_option
@give_up_option
@click.option(
    "--force",
    is_flag=True,
    help="Drain it even if no other node can serve an address, or if records may be lost.",
)
@_skip_option
@yes_option
@click.pass_obj
def remove(
    session: Session, node: int, clients_limit_s: float, give_up: bool, force: bool, skip_unreachable: bool
) -> None:
    """Remove a node for good: drain it, end its daemon, and delete it from cluster.yaml on the others.

    A node that is off is only deleted.
    """
    from ctdbpy.admin.commands import membership

    confirm(session, membership.remove, node=node, clients_limit_s=clients_limit_s, give_up=give_up)
    session.show_result(
        session.run(
            membership.remove,
            node=node,
            force=force,
            clients_limit_s=clients_limit_s,
            give_up=give_up,
            skip_unreachable=skip_unreachable,
        )
    )


def _enrol(
    session: Session, paths: Paths, prepare: Callable[[Cluster], Enrolment], question: str, *, dry_run: bool
) -> None:
    from ctdbpy.admin.bootstrap import enrolment, host_sessions, host_steps

    click.get_current_context().with_resource(host_sessions.reused())
    with session.cluster() as cluster:
        checked = prepare(cluster)
    node, files = checked.node, [each["path"] for each in checked.files]
    for warning in checked.warnings:
        print_note(f"warning: {warning}")
    if dry_run:
        text = f"all checks passed; {node.title} would get {', '.join(['cluster.yaml', 'the key', *files])}"
    else:
        old_address = (checked.lost or node).address
        question = question.format(address=node.address, title=node.title, old_address=old_address)
        session.confirm(f"{question}; it gets {len(files)} files of this host")
        try:
            ready = checked
            while ready.own_file:
                session.progress("this node has restarted")
                host_steps.restart_alone(paths, ready.own_file)
                with session.cluster() as cluster:
                    cluster.wait_healthy()
                    ready = prepare(cluster)
            with session.cluster() as cluster:
                enrolment.run(cluster, paths, ready)
        except KeyboardInterrupt:
            raise ClientError(f"interrupted; {node.title} may be half set up: repeat this command") from None
        text = f"{node.title} is in service"
    session.done(text, node=node.number, files=files, warnings=checked.warnings)
