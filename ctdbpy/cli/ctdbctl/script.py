# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl script`: event scripts of this node."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from typing import Final

import click

from ctdbpy.admin.commands import scripts
from ctdbpy.admin.commands.answers import Done
from ctdbpy.cli.ctdbctl.framework import tables
from ctdbpy.cli.ctdbctl.framework.commands import (
    Answer,
    group,
    node_option,
    prints_result,
    watch_option,
    yes_option,
)
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session, colourize, terminal_width
from ctdbpy.core.events.events import EVENTS
from ctdbpy.errors import CtdbpyError
from ctdbpy.runtime import event_scripts

#: The scripts without which clients lose their service at the node's next restart.
_SERVERS: Final = {
    "49.winbind": "winbindd",
    "50.samba": "smbd",
    "60.nfs": "the NFS server",
    "70.iscsi": "tgtd",
}

script = group("Event scripts: show their results, run and enable them.")


def _complete_events(_context: click.Context, _param: click.Parameter, prefix: str) -> list[str]:
    return [each for each in EVENTS if each.startswith(prefix)]


@script.command("status")
@supports_api
@click.argument("name", default="monitor", metavar="[EVENT]", shell_complete=_complete_events)
@node_option
@watch_option
@click.pass_obj
def status(session: Session, name: str, node: int | None) -> int:
    """Show the results of an event's scripts when it last ran. The exit code is 1 if one failed."""
    result = session.run(scripts.status, event=name, node=node)
    session.show(result, _format_status, verbatim=True)
    return int(any(each.status not in ("OK", "DISABLED") for each in result.scripts))


def _format_status(answer: Answer) -> str:
    rows = [
        {**row, "began": datetime.fromisoformat(row["began"]).astimezone().strftime("%Y-%m-%d %H:%M:%S")}
        for row in answer["scripts"]
    ]
    columns = ("script", "status", "seconds", "began")
    shown = [{name: row[name] for name in columns} for row in rows]
    outputs = [
        f"{row['script']} said:\n" + "".join(f"    {line}\n" for line in row["output"].splitlines())
        for row in rows
        if row["output"] and row["status"] != "DISABLED"
    ]
    if not shown:
        return f"no script has run on {answer['event']}\n"
    return tables.format_table(shown, terminal_width(), colourize) + "".join(outputs)


@script.command("run")
@supports_api
@click.argument("name", metavar="EVENT", shell_complete=_complete_events)
@click.argument("arguments", nargs=-1)
@click.option(
    "--limit", type=click.IntRange(0), default=60, show_default=True, help="Seconds; 0 is no limit."
)
@yes_option
@click.pass_obj
def run(session: Session, name: str, arguments: tuple[str, ...], limit: int) -> None:
    """Run the scripts of an event now, one after the other, until one fails."""
    if not session.assume_yes:
        scripts.require_event(name)
    if name != "monitor":
        session.confirm(f"the event scripts of this node run as if '{name}' had happened")
    session.show_result(session.run(scripts.run, event=name, arguments=" ".join(arguments), limit_s=limit))


def _complete_scripts(_context: click.Context, _param: click.Parameter, prefix: str) -> list[str]:
    with suppress(CtdbpyError):
        return [name for name, *_ in event_scripts.list_all() if name.startswith(prefix)]
    return []


@script.command("list")
@prints_result
def list_(_session: Session) -> Answer:
    """Show all event scripts, and which of them are enabled."""
    columns = ("script", "enabled", "provided")
    return {"scripts": [dict(zip(columns, row, strict=True)) for row in event_scripts.list_all()]}


@script.command("enable")
@click.argument("script", shell_complete=_complete_scripts)
@click.pass_obj
def enable(session: Session, script: str) -> None:
    """Enable a script. It runs from the next event on.

    If the daemon runs, the script's `startup` runs first. If that fails, the script stays disabled.
    """
    script = script.removesuffix(".script")
    event_scripts.enable(session.connect, script)
    session.done(f"{script} is enabled")


@script.command("disable")
@click.argument("script", shell_complete=_complete_scripts)
@click.pass_obj
def disable(session: Session, script: str) -> None:
    """Disable a script. What it has started keeps running."""
    script = script.removesuffix(".script")
    event_scripts.disable(script)
    warning = None
    if server := _SERVERS.get(script):
        warning = f"this node no longer starts or checks {server}, and keeps its public addresses without it"
    session.show_result(Done(f"{script} is disabled; what it has started keeps running", warning=warning))
