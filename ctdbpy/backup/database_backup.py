# SPDX-License-Identifier: GPL-3.0-or-later
"""Regular backups of persistent databases: once a day, on the node that leads the cluster.

A backup is an archive with one file for each database, which `ctdb restoredb` reads. A job of the agent makes
it, because the file system of the backups may hang.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import tarfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.backup.backup_series import CLOCK_SKEW_S, BackupSeries, create_backup_file
from ctdbpy.backup.subject import BACK_UP_DATABASES
from ctdbpy.conditions import codes
from ctdbpy.errors import ServiceError
from ctdbpy.runtime import ctdb_tool, jobs
from ctdbpy.runtime.declarations import Outcome
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node

_PREFIX: Final = "persistent-databases."
_DAY_S: Final = 24 * 3600
_DIRECTORY_OPTION: Final = "CTDB_PERSISTENT_DB_BACKUP_DIR"
_DATABASE_TIMEOUT_S: Final = 600.0


def run(node: Node, event: Event) -> None:
    """Handle an event, or make a backup: if one is due (`look`), or now (`backup`). Raises ServiceError."""
    text = node.option(_DIRECTORY_OPTION)
    if not text or event.name not in ("monitor", "look", "backup"):
        return
    options = read_options(node, Path(text))
    if event.name == "monitor":
        jobs.follow(node, BACK_UP_DATABASES)
    else:
        _run_backup(node, options, force=event.name == "backup")


def back_up_if_due(node: Node) -> Outcome:
    """The job."""
    try:
        options = read_options(node, Path(node.option(_DIRECTORY_OPTION)))
        _run_backup(node, options, force=False)
    except ServiceError as error:
        return Outcome([codes.BACKUP_FAILING(error=str(error))])
    return Outcome()


@dataclass(frozen=True, slots=True)
class BackupOptions:
    """The values in script.options. mode: for the backup directory, if it has to be created."""

    directory: Path
    limit: int
    mode: int


def read_options(node: Node, directory: Path) -> BackupOptions:
    """Read and check the options. Raises ServiceError."""
    if not directory.is_absolute():
        raise node.option_error(_DIRECTORY_OPTION, "it must be an absolute path")
    limit = node.option_int("CTDB_PERSISTENT_DB_BACKUP_LIMIT", 14, minimum=1)
    try:
        mode = int(node.option("CTDB_PERSISTENT_DB_BACKUP_MODE", "0700"), 8)
    except ValueError:
        raise node.option_error(
            "CTDB_PERSISTENT_DB_BACKUP_MODE", "it must be an octal mode, as 0700"
        ) from None
    return BackupOptions(directory, limit, mode)


def _run_backup(node: Node, options: BackupOptions, *, force: bool) -> None:
    """Make a backup if needed, and delete the oldest above the limit. Raises ServiceError."""
    with (node.state_dir("backup") / "lock").open("w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ServiceError("cannot make a backup: another one is being made") from None
        try:
            errors = _back_up(node, options) if force or _is_due_here(node, options) else []
        except OSError as error:
            errors = [f"'{error.filename or options.directory}': {error.strerror}"]
        except ServiceError as error:
            errors = [str(error)]
    if errors:
        raise ServiceError(f"cannot back up all persistent databases: {'; '.join(errors)}")


def _is_due_here(node: Node, options: BackupOptions) -> bool:
    """Whether no backup is younger than a day, and this node is the leader."""
    backups = BackupSeries(options.directory, _PREFIX).paths()
    return (
        not any(-CLOCK_SKEW_S < time.time() - path.stat().st_mtime < _DAY_S for path in backups)
        and ctdb_tool.run(node, "leader").strip() == ctdb_tool.run(node, "pnn").strip()
    )


def _back_up(node: Node, options: BackupOptions) -> list[str]:
    """Make a backup and delete old ones. Returns what went wrong. Raises OSError and ServiceError."""
    if not options.directory.is_dir():
        options.directory.mkdir(parents=True)
        options.directory.chmod(options.mode)
    scratch = options.directory / f".new-{os.uname().nodename}"
    shutil.rmtree(scratch, ignore_errors=True)
    scratch.mkdir(mode=0o700)
    series = BackupSeries(options.directory, _PREFIX)
    errors, copies = [], []
    try:
        for name in ctdb_tool.persistent_database_names(node):
            copy = scratch / f"{name}.backup"
            try:
                # A process for each database, so that one that hangs or crashes libtdb spares the others.
                ctdb_tool.run(node, "backupdb", name, str(copy), timeout_s=_DATABASE_TIMEOUT_S)
                copies.append(copy)
            except ServiceError as error:
                errors.append(str(error))
        if errors and not copies:
            return errors
        path = series.new_path(is_complete=not errors)
        with create_backup_file(path) as file, tarfile.open(path, "w:gz", file) as tar:
            for copy in copies:
                tar.add(copy, copy.name)
                copy.unlink()
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
    series.prune(options.limit)
    return errors
