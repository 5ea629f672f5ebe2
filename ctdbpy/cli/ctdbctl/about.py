# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl help` and `ctdbctl version`."""

from __future__ import annotations

import click

import ctdbpy
from ctdbpy.cli.ctdbctl.framework.commands import SHOW_PLUMBING, CtlCommand
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session


@click.command()
@click.argument("words", nargs=-1, metavar="[COMMAND]...")
@click.option("-a", "--all", "show_all", is_flag=True, help="Include commands for scripts and special cases.")
@click.pass_context
def help(context: click.Context, words: tuple[str, ...], show_all: bool) -> None:
    """Show the help of ctdbctl, or of one of its commands."""
    context = context.find_root()
    context.meta[SHOW_PLUMBING] = show_all
    for word in words:
        if isinstance(context.command, click.Group):
            _name, command, _rest = context.command.resolve_command(context, [word])
            assert command is not None
            context = click.Context(command, context, word)
    click.echo(context.get_help())


@click.command(cls=CtlCommand)
@supports_api
@click.pass_obj
def version(session: Session) -> None:
    """Show the version of this program."""
    session.show({"version": ctdbpy.__version__}, lambda answer: f"ctdbctl {answer['version']}\n")
