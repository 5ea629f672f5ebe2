# SPDX-License-Identifier: GPL-3.0-or-later
"""Lists, enables and disables the event scripts of this host. All functions raise ClientError."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.client import event_socket
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError
from ctdbpy.host.files.atomic import sync
from ctdbpy.host.script_files import enable_script, list_scripts
from ctdbpy.wire.constants import RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.events import RUN_LATER, RunRequest, ScriptStatus, StatusRequest

COMPONENT: Final = "legacy"
_STATES: Final = {0: "OK", -errno.ENOEXEC: "DISABLED", -errno.ETIMEDOUT: "TIMEDOUT"}
#: Longer than all scripts of an event may take (EventScriptTimeout).
_STARTUP_TIMEOUT_S: Final = 60.0


def list_all() -> list[tuple[str, bool, bool]]:
    """For each script: its name, whether it is enabled, and whether a package provides it."""
    packaged = _packaged_scripts()
    try:
        scripts = list_scripts(_directory()) if _directory().is_dir() else ()
        enabled = {script.name: script.is_enabled for script in scripts}
    except OSError as error:
        raise ClientError(f"cannot list '{_directory()}': {error.strerror}") from error
    return [(name, enabled.get(name, False), name in packaged) for name in sorted({*packaged, *enabled})]


def is_enabled(script: str) -> bool:
    """Whether this host runs a script."""
    return os.access(_directory() / f"{script}.script", os.X_OK)


def enable(connect: Callable[[], Connection], script: str) -> None:
    """Enable a script, and run its `startup` if the daemon runs. If that fails, disable it again."""
    if (script, False) in (each[:2] for each in list_all()) and _last_startup(connect, script):
        _run_monitor(connect)  # The daemon notices only in an event that a script was disabled.
    path = link(script)
    failure = _run_startup(connect, script)
    if failure:
        _disable(path, script)
        raise ClientError(f"cannot enable '{script}': its startup {failure}; it stays disabled")


def link(script: str) -> Path:
    """Enable a script without running it, and return its path."""
    path = _directory() / f"{script}.script"
    if not os.path.lexists(path):
        provided = _packaged_scripts().get(script)
        if provided is None:
            raise ClientError(f"cannot enable '{script}': there is no such script; see `ctdbctl script list`")
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.symlink_to(provided)
            sync(path.parent)
        except OSError as error:
            raise ClientError(f"cannot enable '{script}': '{path}': {error.strerror}") from error
    elif not path.is_symlink():
        try:
            enable_script(_directory(), script, is_enabled=True)
        except OSError as error:
            raise ClientError(f"cannot enable '{script}': {error.strerror}") from error
    elif not path.exists():
        raise ClientError(f"cannot enable '{script}': '{path}' is a link to a file that does not exist")
    return path


def _run_monitor(connect: Callable[[], Connection]) -> None:
    """Have the daemon run `monitor`, which first starts new scripts."""
    with suppress(NoDaemon):
        if _has_started(connect):
            request = RunRequest(COMPONENT, "monitor", None, int(_STARTUP_TIMEOUT_S), RUN_LATER)
            event_socket.ask(event_paths().event_socket, request, timeout_s=2 * _STARTUP_TIMEOUT_S)


def _last_startup(connect: Callable[[], Connection], script: str) -> ScriptStatus | None:
    """How a script's last `startup` has ended. None if this daemon has not run it."""
    with suppress(NoDaemon):
        if _has_started(connect):
            request = StatusRequest(COMPONENT, "startup")
            reply = event_socket.ask(event_paths().event_socket, request, timeout_s=_STARTUP_TIMEOUT_S)
            rows = reply.status.scripts if reply.status is not None else ()
            return next((row for row in rows if row.name == script and row.result != -errno.ENOEXEC), None)
    return None


def _has_started(connect: Callable[[], Connection]) -> bool:
    """False if the daemon has yet to start all scripts."""
    with connect() as connection:
        return bool(connection.ask(Control.GET_RUNSTATE) == RunState.RUNNING)


def _run_startup(connect: Callable[[], Connection], script: str) -> str:
    """Have the daemon run `startup` of a script that was just enabled. Returns the error, or ""."""
    _run_monitor(connect)
    if (row := _last_startup(connect, script)) is None or row.result == 0:
        return ""
    output = " ".join((row.output or "").split())
    return f"ended with {format_script_status(row)}" + (f": '{output}'" if output else "")


def disable(script: str) -> None:
    """Disable a script, without running its `shutdown`."""
    link = _directory() / f"{script}.script"
    if not os.path.lexists(link) and script not in _packaged_scripts():
        raise ClientError(f"cannot disable '{script}': there is no such script; see `ctdbctl script list`")
    _disable(link, script)


def format_script_status(script: ScriptStatus) -> str:
    """Format a script's result for display."""
    if script.result < 0 and script.result not in _STATES:
        return f"CANNOT RUN ({os.strerror(-script.result)})"
    return _STATES.get(script.result, f"ERROR {script.result}")


def event_paths() -> Paths:
    """Where this host has its event scripts and their socket."""
    return Paths.from_environment(os.environ)


def _disable(link: Path, script: str) -> None:
    try:
        if link.is_symlink():
            link.unlink()
        elif link.exists():
            enable_script(_directory(), script, is_enabled=False)
    except OSError as error:
        raise ClientError(f"cannot disable '{script}': {error.strerror}") from error


def _directory() -> Path:
    return event_paths().event_scripts


def _packaged_scripts() -> dict[str, Path]:
    """The scripts that packages have installed, by name."""
    try:
        found = list_scripts((event_paths().data / "events" / COMPONENT).resolve())
    except OSError:
        return {}
    return {script.name: script.path for script in found}
