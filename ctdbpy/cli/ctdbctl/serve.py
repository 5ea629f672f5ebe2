# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl serve`: this host as a NAS of one node."""

from __future__ import annotations

import os

import click

from ctdbpy.admin.bootstrap import single_node
from ctdbpy.cli.ctdbctl.framework.commands import Answer, CtlCommand, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError, CtdbpyError


@click.command(cls=CtlCommand)
@click.argument("folder", required=False, type=click.Path(file_okay=False))
@click.option("--name", default="", help="The name of the share. Default: that of the folder.")
@click.option(
    "--address",
    default="",
    help="The address of this host at which later nodes reach it. Default: the one with the default route.",
)
@click.option("--dry-run", is_flag=True, help="Check the host and say what would happen.")
@click.option("--undo", is_flag=True, help="Go back: stop ctdbpyd, and let Samba serve by itself.")
@yes_option
@click.pass_obj
def serve(session: Session, folder: str | None, name: str, address: str, dry_run: bool, undo: bool) -> None:
    """Make this host a NAS of one node, and share FOLDER by SMB.

    It needs no cluster file system, no ssh and no further address. A Samba that the host has keeps its
    passwords, SIDs, share permissions, id mappings, domain membership and shares. Nothing is changed before
    all is checked. After an interruption, or for another folder, run the command again.
    """
    paths = Paths.from_environment(os.environ)
    if os.geteuid() != 0:
        raise ClientError("cannot serve: run this as root")
    if folder == "" or (name and not folder) or (undo and (folder or address or dry_run)):
        raise click.UsageError("give a FOLDER, if you like with --name; or only --undo")
    if undo:
        session.confirm("all clients will be disconnected, and NFS, iSCSI and alerts end")
        with session.cluster() as cluster:
            session.done(single_node.undo(cluster, paths))
        return
    checked = single_node.check(paths, folder, name, address)
    plan = {"notes": checked.notes, "warnings": checked.warnings}
    if dry_run:
        session.show(plan, _format, verbatim=True)
        return
    if not session.assume_yes:
        print_note(_format(plan))
    session.confirm("if Samba is not clustered yet, its clients will be disconnected")
    try:
        single_node.start(paths, checked, session.progress)
        with session.cluster() as cluster:
            results = list(single_node.take_over(cluster, checked))
    except CtdbpyError as error:
        raise ClientError(f"{error}\nafter the repair, run 'ctdbctl serve' again as before") from None
    notes = [*(each.done for each in results), "next: 'ctdbctl user add', 'share grant' and 'alert add'"]
    warnings = [*checked.warnings, *(each.warning for each in results if each.warning)]
    session.show({"notes": notes, "warnings": warnings}, _format, verbatim=True)


def _format(answer: Answer) -> str:
    return "".join(f"{each}\n" for each in [*answer["notes"], *(f"WARNING: {e}" for e in answer["warnings"])])
