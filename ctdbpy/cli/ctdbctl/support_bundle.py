# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl support-bundle`: collect diagnostic data in one file, without secrets."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import click

from ctdbpy.cli.ctdbctl.framework.commands import CtlCommand
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.program import ctdbctl, main
from ctdbpy.diagnosis.support_bundle.archive import write_bundle


@click.command("support-bundle", cls=CtlCommand)
@click.option(
    "-o",
    "--output",
    type=click.Path(path_type=Path),
    help="The file to write. By default a new one in the current directory.",
)
@click.pass_obj
def support_bundle(session: Session, output: Path | None) -> None:
    """Collect status, reasons, events, configuration and logs of this node in one file (tar.gz).

    The file also has answers from the daemons of the other nodes. Passwords and keys are masked if their
    names identify them: review the file before you share it. If no daemon runs, the file has
    what is available without it. Nothing on the node is changed.
    """
    name = f"ctdbpy-{socket.gethostname().partition('.')[0]}-{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}"
    path = output or Path(f"{name}.tar.gz")
    session.progress("everything is collected")
    absent = write_bundle(path, name, partial(_prepare_query, session))
    missing = f" without {len(absent)} answers that could not be had" if absent else ""
    session.done(
        f"{path} written{missing}; look through it before you give it away",
        file=str(path),
        absent=absent,
    )


def _prepare_query(session: Session, args: list[str]) -> Callable[[], int]:
    """Import the modules of a command, so that forked children inherit them."""
    command: click.Command | None = ctdbctl
    for word in args:
        if isinstance(command, click.Group):
            command = command.get_command(click.Context(command), word)
    return partial(main, ["--socket", session.socket, "--json", *args])
