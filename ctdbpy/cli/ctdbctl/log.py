# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl log`: read the logs of the nodes, and set the daemon's level."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping
from itertools import islice
from typing import Any

import click

from ctdbpy.admin.commands import configuration
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group, node_option, prints_result
from ctdbpy.cli.ctdbctl.framework.remote import local_only_error, supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.config.configuration import load
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.settings import Settings
from ctdbpy.diagnosis.logs import reader
from ctdbpy.errors import ClientError, ConfigError

log = group("The logs of the nodes.")


@log.command("show")
@supports_api
@node_option
@click.option("--source", metavar="LOG", help="daemon (the default), api, samba or winbind.")
@click.option(
    "--lines",
    type=click.IntRange(1),
    default=50,
    show_default=True,
    help="How many of the newest lines to show.",
)
@click.option("--level", metavar="LEVEL", help="Only lines of this level or a more severe one, as WARNING.")
@click.option("--text", help="Only lines with this text, in upper or lower case.")
@click.option("-f", "--follow", is_flag=True, help="Keep running, and show new lines.")
@click.pass_obj
def show(session: Session, /, lines: int, follow: bool, **choices: Any) -> int:
    """Show the log of a node.

    With --node, --source, --level, --text or --api, a daemon reads the log and masks the secrets in it.
    Otherwise this shows the log of this node's daemon as it is, also while that does not run.
    """
    chosen = {name: value for name, value in choices.items() if value is not None}
    if follow and session.api:
        raise local_only_error()
    if chosen or session.api:
        if follow:
            raise click.UsageError("--follow works only for this node's daemon, and without filters")
        _show_excerpt(session, lines, chosen)
        return 0
    location = _location()
    if follow:
        return _follow(session, location, lines)
    session.show({"location": location, "lines": _last_lines(location, lines)}, _format_lines, verbatim=True)
    return 0


def tail_log(count: int) -> list[str]:
    """The last lines of this node's log; none if it cannot be read."""
    try:
        return _last_lines(_location(), count)
    except (ClientError, ConfigError):
        return []


def _location() -> str:
    try:
        return load(Paths.from_environment(os.environ)).settings.log_location
    except ConfigError as error:
        default = Settings().log_location.removeprefix("file:")
        raise ConfigError(f"{error}; for the log, see 'journalctl -u ctdbpyd' and {default}") from error


def _last_lines(location: str, count: int) -> list[str]:
    entries = list(islice(reader.entries(location, count), count))
    return [line for each in reversed(entries) for line in each.raw.split("\n")][-count:]


def _format_lines(answer: Answer) -> str:
    return "".join(f"{line}\n" for line in answer["lines"])


def _show_excerpt(session: Session, count: int, chosen: Mapping[str, Any]) -> None:
    # Imported here because `ctdbctl why` does not need it.
    from ctdbpy.admin.commands import logs

    found = session.run(logs.read, lines=count, **chosen)
    record = to_json_data(found)
    # In all forms of this command, `lines` are strings.
    record["entries"] = record["lines"]
    record["lines"] = [
        " ".join(filter(None, [each.at, each.level and f"{each.level}:", each.text.replace("\n", "\n  ")]))
        for each in found.lines
    ]
    session.show(record, _format_lines, verbatim=True)
    for warning in found.warnings:
        print_note(f"warning: {warning}")


def _follow(session: Session, location: str, lines: int) -> int:
    argv = reader.follow_argv(location, lines)
    sys.stdout.flush()
    try:
        follower = subprocess.Popen(argv, stdout=subprocess.PIPE if session.as_json else None)
    except OSError as error:
        raise ClientError(f"cannot read the log: '{argv[0]}': {error.strerror}") from error
    session.is_compact = True
    with follower:
        try:
            for data in follower.stdout or ():
                session.show({"location": location, "lines": data.decode(errors="replace").splitlines()})
            return follower.wait()
        finally:
            follower.kill()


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
