# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl script list`, `enable` and `disable`: which event scripts run on this node."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Final

import click

from ctdbpy.admin.commands.scripts import COMPONENT, event_paths, format_script_status
from ctdbpy.cli.ctdbctl.framework.commands import Answer, prints_result
from ctdbpy.cli.ctdbctl.framework.completers import complete_scripts
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.script.group import event
from ctdbpy.client import event_socket
from ctdbpy.client.connection import NoDaemon
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.events import RUN_LATER, RunRequest, StatusRequest

#: Longer than all scripts of an event may take (EventScriptTimeout).
_STARTUP_TIMEOUT_S: Final = 60.0
#: File names of scripts end with it. Commands accept names with or without it.
_SUFFIX: Final = ".script"


@event.command("list")
@prints_result
def list_(_session: Session) -> Answer:
    """Show all event scripts, and which of them are enabled."""
    # Imported here because it imports asyncio, which takes a while.
    from ctdbpy.host.scripts import list_scripts

    provided = _packaged_scripts()
    try:
        found = list_scripts(_directory()) if _directory().is_dir() else ()
        present = {script.name: script for script in found}
    except OSError as error:
        raise ClientError(f"cannot list '{_directory()}': {error.strerror}") from error
    rows = []
    for name in sorted({*provided, *present}):
        script = present.get(name)
        rows.append(
            {
                "script": name,
                "enabled": script is not None and script.is_enabled,
                "provided": name in provided,
            }
        )
    return {"scripts": rows}


@event.command("enable")
@click.argument("script", shell_complete=complete_scripts)
@click.pass_obj
def enable(session: Session, script: str) -> None:
    """Enable a script. It runs from the next event on.

    If the daemon runs, the script's `startup` runs first. If that fails, the script stays disabled.
    """
    from ctdbpy.host.scripts import enable_script

    script = script.removesuffix(_SUFFIX)
    link = _directory() / f"{script}.script"
    if not os.path.lexists(link):
        provided = _packaged_scripts().get(script)
        if provided is None:
            raise ClientError(f"cannot enable '{script}': there is no such script; see `ctdbctl script list`")
        try:
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(provided)
        except OSError as error:
            raise ClientError(f"cannot enable '{script}': '{link}': {error.strerror}") from error
    elif not link.is_symlink():
        try:
            enable_script(_directory(), script, is_enabled=True)
        except OSError as error:
            raise ClientError(f"cannot enable '{script}': {error.strerror}") from error
    elif not link.exists():
        raise ClientError(f"cannot enable '{script}': '{link}' is a link to a file that does not exist")
    failure = _run_startup(session, script)
    if failure:
        _disable(link, script)
        raise ClientError(f"cannot enable '{script}': its startup {failure}; it stays disabled")
    session.done(f"{script} is enabled")


def _run_startup(session: Session, script: str) -> str:
    """Have the daemon run `startup` of a script that was just enabled. Returns the error, or ""."""
    socket = event_paths().event_socket
    try:
        with session.connect() as connection:
            if connection.ask(Control.GET_RUNSTATE) != RunState.RUNNING:
                return ""  # The daemon will start it with the others.
        # The event `monitor` runs `startup` of new scripts first. Its own result says nothing about this one.
        request = RunRequest(COMPONENT, "monitor", None, int(_STARTUP_TIMEOUT_S), RUN_LATER)
        event_socket.ask(socket, request, timeout_s=2 * _STARTUP_TIMEOUT_S)
        started = event_socket.ask(socket, StatusRequest(COMPONENT, "startup"), timeout_s=_STARTUP_TIMEOUT_S)
    except NoDaemon:
        return ""
    rows = started.status.scripts if started.status is not None else ()
    for row in rows:
        if row.name == script and row.result not in (0, -errno.ENOEXEC):
            output = " ".join((row.output or "").split())
            return f"ended with {format_script_status(row)}" + (f": '{output}'" if output else "")
    return ""


@event.command("disable")
@click.argument("script", shell_complete=complete_scripts)
@click.pass_obj
def disable(session: Session, script: str) -> None:
    """Disable a script. What it has started keeps running."""
    script = script.removesuffix(_SUFFIX)
    link = _directory() / f"{script}.script"
    if not os.path.lexists(link) and script not in _packaged_scripts():
        raise ClientError(f"cannot disable '{script}': there is no such script; see `ctdbctl script list`")
    _disable(link, script)
    session.done(f"{script} is disabled; what it has started keeps running")


def _disable(link: Path, script: str) -> None:
    from ctdbpy.host.scripts import enable_script

    try:
        if link.is_symlink():
            link.unlink()
        elif link.exists():
            enable_script(_directory(), script, is_enabled=False)
    except OSError as error:
        raise ClientError(f"cannot disable '{script}': {error.strerror}") from error


def known_scripts() -> list[str]:
    """The names of all event scripts of this host, enabled or not. Raises OSError."""
    from ctdbpy.host.scripts import list_scripts

    present = (script.name for script in list_scripts(_directory())) if _directory().is_dir() else ()
    return sorted({*_packaged_scripts(), *present})


def _directory() -> Path:
    return event_paths().event_scripts


def _packaged_scripts() -> dict[str, Path]:
    """The scripts that packages have installed, by name."""
    from ctdbpy.host.scripts import list_scripts

    try:
        found = list_scripts((event_paths().data / "events" / COMPONENT).resolve())
    except OSError:
        return {}
    return {script.name: script.path for script in found}
