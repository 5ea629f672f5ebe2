# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl serve`: this host as a NAS of one node."""

from __future__ import annotations

import os

import click

from ctdbpy.admin.bootstrap import serve_undo, single_node
from ctdbpy.cli.ctdbctl.framework.commands import Answer, CtlCommand, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError, CtdbpyError


@click.command(cls=CtlCommand)
@click.argument("folder", required=False, type=click.Path(file_okay=False))
@click.option("--name", default="", help="The name of the share. Default: that of the folder.")
@click.option(
    "--private", is_flag=True, help="Admit only the users who get a 'share grant'. Default: all users."
)
@click.option(
    "--acls/--no-acls",
    default=None,
    help="Keep Windows ACLs and streams. Default: yes, except for an existing tree without Windows ACLs.",
)
@click.option(
    "--address",
    default="",
    help="The address of this host at which later nodes reach it. Default: 'node add' chooses it.",
)
@click.option("--dry-run", is_flag=True, help="Check the host and say what would happen.")
@click.option(
    "--undo", is_flag=True, help="Go back: let Samba serve by itself. This needs no running ctdbpyd."
)
@yes_option
@click.pass_obj
def serve(
    session: Session,
    folder: str | None,
    name: str,
    private: bool,
    acls: bool | None,
    address: str,
    dry_run: bool,
    undo: bool,
) -> None:
    """Make this host a NAS of one node, and share FOLDER by SMB.

    It needs no cluster file system, no ssh and no fixed address. A Samba that the host has keeps its
    passwords, SIDs, share permissions, id mappings, domain membership and shares. Nothing is changed before
    all is checked. After an interruption, or for another folder, run the command again.
    """
    paths = Paths.from_environment(os.environ)
    if os.geteuid() != 0:
        raise ClientError("cannot serve: run this as root")
    needs_folder = name or private or acls is not None
    if folder == "" or (needs_folder and not folder) or (undo and (folder or address or dry_run)):
        raise click.UsageError("give a FOLDER, if you like with --name, --private or --acls; or only --undo")
    with single_node.locked(paths):
        if undo:
            _undo(session, paths)
            return
        wanted = single_node.Folder(folder, name, private, acls) if folder else None
        checked = single_node.check(paths, wanted, address)
        plan = {
            "notes": [*checked.notes, *checked.side_effects],
            "warnings": [*checked.warnings, *checked.left_out],
        }
        if dry_run:
            session.show(plan, _format, verbatim=True)
            return
        if not session.assume_yes:
            print_note(_format(plan))
        session.confirm("clients will be disconnected" if checked.disconnects else "clients stay connected")
        _serve(session, paths, checked)


def _serve(session: Session, paths: Paths, checked: single_node.SingleNode) -> None:
    try:
        single_node.start(paths, checked, session.progress)
        with session.cluster() as cluster:
            results = list(single_node.take_over(cluster, checked))
    except CtdbpyError as error:
        raise ClientError(
            f"{error}\nafter the repair, run 'ctdbctl serve' again as before; "
            "or go back with 'ctdbctl serve --undo'"
        ) from None
    # Without --yes, the administrator has read them before the question.
    notes = list(checked.side_effects) if session.assume_yes else []
    notes += [each.done for each in results]
    notes.append("next: 'ctdbctl user add', 'share grant' and 'alert add'; 'ctdbctl serve --undo' goes back")
    warnings = [*checked.warnings, *(each.warning for each in results if each.warning)]
    session.show({"notes": notes, "warnings": warnings}, _format, verbatim=True)


def _undo(session: Session, paths: Paths) -> None:
    checked = serve_undo.check(paths)
    if checked is None:
        session.done("nothing to undo: this host is no node")
        return
    effects = "all clients will be disconnected, and alerts and the web UI end"
    session.confirm("; ".join([*checked.risks, *checked.warnings, effects]))
    session.progress("Samba serves by itself")
    session.show_result(serve_undo.run(paths, checked))


def _format(answer: Answer) -> str:
    return "".join(f"{each}\n" for each in [*answer["notes"], *(f"WARNING: {e}" for e in answer["warnings"])])
