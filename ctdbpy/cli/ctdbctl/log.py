# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl log`: read the daemon's log, and set its level."""

from __future__ import annotations

import os
import subprocess
import sys
from typing import Final

import click

from ctdbpy.admin.commands import configuration
from ctdbpy.cli.ctdbctl.framework.commands import group, node_option, prints_result
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.config.configuration import load
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.settings import Settings
from ctdbpy.errors import ClientError, ConfigError, ProgramError
from ctdbpy.programs import run_program

_TAIL_TIMEOUT_S: Final = 2.0

log = group("The daemon's log.")


@log.command("show")
@click.option(
    "--lines",
    type=click.IntRange(1),
    default=50,
    show_default=True,
    help="How many of the newest lines to show.",
)
@click.option("-f", "--follow", is_flag=True, help="Keep running, and show new lines.")
@click.pass_obj
def show(session: Session, lines: int, follow: bool) -> int:
    """Show the log of this node's daemon."""
    try:
        location = load(Paths.from_environment(os.environ)).settings.log_location
    except ConfigError as error:
        default = Settings().log_location.removeprefix("file:")
        raise ConfigError(f"{error}; for the log, see 'journalctl -u ctdbpyd' and {default}") from error
    argv = _reader_argv(location, lines, follow)
    sys.stdout.flush()
    try:
        reader = subprocess.Popen(argv, stdout=subprocess.PIPE if session.as_json else None)
    except OSError as error:
        raise ClientError(f"cannot read the log: '{argv[0]}': {error.strerror}") from error
    session.is_compact = follow
    with reader:
        try:
            if reader.stdout is not None:
                for data in reader.stdout if follow else [reader.stdout.read()]:
                    session.show({"location": location, "lines": data.decode(errors="replace").splitlines()})
            return reader.wait()
        finally:
            reader.kill()


def tail_log(count: int) -> list[str]:
    """The last lines of this node's log; none if it cannot be read."""
    try:
        location = load(Paths.from_environment(os.environ)).settings.log_location
        return run_program(
            _reader_argv(location, count, False), timeout_s=_TAIL_TIMEOUT_S
        ).output.splitlines()
    except (ClientError, ConfigError, ProgramError, OSError):
        return []


def _reader_argv(location: str, lines: int, follow: bool) -> list[str]:
    options = ["--follow"] if follow else []
    kind, _, rest = location.partition(":")
    if kind == "file" and rest in ("", "-"):
        raise ClientError(
            "cannot read the log: the daemon writes to standard error; see journalctl -u ctdbpyd"
        )
    if kind == "file":
        return ["tail", f"--lines={lines}", *options, "--", rest]
    if kind == "syslog":
        return ["journalctl", "--no-pager", "--identifier=ctdbpyd", f"--lines={lines}", *options]
    raise ClientError(f"cannot read the log: it goes to '{location}'")


@log.command("level")
@supports_api
@click.argument("level", required=False)
@node_option
@prints_result
def level(session: Session, level: str | None, node: int | None) -> configuration.LogLevel:
    """Show how much a node's daemon logs, or set it: ERROR, WARNING, NOTICE, INFO, DEBUG."""
    if level is not None:
        session.run(configuration.set_log_level, level=level, node=node)
    return session.run(configuration.log_level, node=node)
