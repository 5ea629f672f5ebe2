# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl backup node-files` and `node-install`: what `create` and `restore` run on a host by ssh."""

from __future__ import annotations

import json
import os
import sys
from dataclasses import asdict

import click

from ctdbpy.backup.creation import collect_local_part, write_part
from ctdbpy.backup.installation import find_restore_obstacle, install
from ctdbpy.cli.ctdbctl.backup.group import backup
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError


@backup.command("node-files", hidden=True)
@click.argument("number", type=click.IntRange(0))
@click.option("--secrets", is_flag=True)
def node_files(number: int, secrets: bool) -> None:
    """Write the files of this node to standard output, for `create` on another node."""
    paths = Paths.from_environment(os.environ)
    write_part(sys.stdout.buffer, collect_local_part(paths, number, secrets=secrets))


@backup.command("node-install", hidden=True)
@click.option(
    "--look",
    metavar="DIRECTORY",
    help="Only report why this host cannot be restored, with its databases in DIRECTORY.",
)
@click.option("--overwrite", is_flag=True)
def node_install(look: str | None, overwrite: bool) -> None:
    """Install the node that standard input describes on this host, for `restore` on another host."""
    paths = Paths.from_environment(os.environ)
    if look is not None:
        click.echo(json.dumps({"problem": find_restore_obstacle(paths, look, overwrite=overwrite)}))
        return
    try:
        result = install(sys.stdin.buffer, paths, overwrite=overwrite)
    except OSError as error:
        raise ClientError(f"cannot write '{error.filename}': {error.strerror}") from error
    click.echo(json.dumps(asdict(result)))
