# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl system`: the files that an installation by pip lacks."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import click

from ctdbpy.admin.bootstrap.system_files import SystemFiles
from ctdbpy.cli.ctdbctl.framework.commands import group, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError

system = group("After pip: install units, event scripts and links on this host.")

_root_option = click.option(
    "--root",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    default="/",
    metavar="DIRECTORY",
    help="Treat this directory as /, as for an image or a package.",
)


@system.command("install")
@_root_option
@click.pass_obj
def install(session: Session, root: Path) -> None:
    """Put programs, systemd units, event scripts and manual pages where a package has them.

    Run it as root after 'pip install', and again after each upgrade. It starts nothing, and replaces no file
    that it has not installed itself.
    """
    files = _run(SystemFiles(root).install)
    session.done(f"{len(files)} files are installed; go on with 'ctdbctl cluster init'", files=files)


@system.command("uninstall")
@_root_option
@yes_option
@click.pass_obj
def uninstall(session: Session, root: Path) -> None:
    """Stop the services of ctdbpy, and remove what 'install' has added. Configuration and databases stay.

    A single server first goes back to its own Samba, as with 'serve --undo'.
    """
    session.confirm("ctdbpyd stops on this host, and its units, event scripts and links are removed")
    files = _run(lambda: SystemFiles(root).uninstall(_give_samba_back))
    session.done(f"{len(files)} files are removed", files=files)


def _give_samba_back() -> None:
    # Imported here, because `install` also runs while a package is built.
    from ctdbpy.admin.bootstrap import serve_undo

    if note := serve_undo.before_removal(Paths.from_environment(os.environ)):
        print_note(note)


def _run(change: Callable[[], list[str]]) -> list[str]:
    try:
        return change()
    except OSError as error:
        raise ClientError(f"cannot change '{error.filename2 or error.filename}': {error.strerror}") from None
