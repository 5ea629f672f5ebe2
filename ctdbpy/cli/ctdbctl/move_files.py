# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl move-files`: a single server's shares, exports and LUNs go to the cluster file system."""

from __future__ import annotations

import os
from typing import Final

import click

from ctdbpy.admin.moving import checks, entries, steps
from ctdbpy.admin.nas import change
from ctdbpy.cli.ctdbctl.framework.commands import Answer, CtlCommand, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError
from ctdbpy.nas import move_journal
from ctdbpy.nas.move_journal import Move
from ctdbpy.runtime.node import Node

_CONSEQUENCE: Final = "each is closed during its last copy, and NFS clients have to mount again"


@click.command("move-files", cls=CtlCommand)
@click.argument("source", type=click.Path())
@click.argument("destination", type=click.Path())
@click.option(
    "--allow-new-paths", is_flag=True, help="Go on if the NFS server cannot keep the path that clients mount."
)
@click.option("--dry-run", is_flag=True, help="Check the move and say what would happen.")
@yes_option
@click.pass_obj
def move_files(session: Session, source: str, destination: str, allow_new_paths: bool, dry_run: bool) -> None:
    """Move the shares, exports and LUNs in SOURCE to the same places in DESTINATION.

    They keep their settings, permissions and identities, and the names and paths that clients use. Each is
    copied while its clients work, and closed only for a last copy of what has changed. The old files stay.
    Run it as root on a single server. After an interruption, run it again.
    """
    if os.geteuid() != 0:
        raise ClientError("cannot move files: run this as root")
    source, destination = os.path.abspath(source), os.path.abspath(destination)
    node = Node.from_environment(os.environ)
    done = checks.Survey()
    with session.cluster() as cluster, steps.locked(node) as lock:

        def run(move: Move) -> None:
            mover = steps.Mover(cluster, node, lock, move)
            mover.run()
            done.notes += mover.notes
            done.warnings += mover.warnings

        checks.require_possible(cluster, source, destination)
        if unfinished := move_journal.unfinished(node):
            if dry_run or (unfinished.source, unfinished.destination) != (source, destination):
                raise ClientError(f"cannot begin: first finish 'ctdbctl move-files {unfinished.arguments}'")
            run(unfinished)
        if not unfinished or entries.serving(change.read(cluster).document, [source]):
            found = _check(cluster, node, source, destination, keeps_paths=not allow_new_paths)
            session.clear_progress()
            if dry_run:
                session.show(_to_answer(found), _format, verbatim=True)
                return
            if not session.assume_yes:
                print_note(_format(_to_answer(found)))
            session.confirm(_CONSEQUENCE)
            done.warnings += found.warnings
            for move in found.moves:
                run(move)
    session.show(_to_answer(done), _format, verbatim=True)


def _check(
    cluster: Cluster, node: Node, source: str, destination: str, *, keeps_paths: bool
) -> checks.Survey:
    begun = move_journal.JOURNAL.read(node)
    found = checks.survey(cluster, source, destination, begun, keeps_paths=keeps_paths)
    # The journal has room for one move, and only that may overwrite the files at its destination.
    found.moves.sort(key=lambda move: begun is None or set(move.trees).isdisjoint(begun.trees))
    for move in found.moves:
        steps.rehearse(cluster, move, with_targets=False)
    return found


def _to_answer(found: checks.Survey) -> Answer:
    return {"notes": list(dict.fromkeys(found.notes)), "warnings": list(dict.fromkeys(found.warnings))}


def _format(answer: Answer) -> str:
    lines = [*answer["notes"], *(f"WARNING: {each}" for each in answer["warnings"])]
    return "".join(f"{each}\n" for each in lines)
