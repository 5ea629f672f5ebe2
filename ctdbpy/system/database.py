# SPDX-License-Identifier: GPL-3.0-or-later
"""Before the daemon starts: empties the scripts' state, and checks the database files.

The daemon puts a corrupt persistent file aside, and fetches its records from the other nodes. Only a file
that crashes libtdb has to be moved here, before the daemon opens it. A corrupt volatile file would be emptied
anyway, so it is renamed and kept for later examination, while there is space.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
import time
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

from ctdbpy.errors import ProgramTimeout, ServiceError, StoreError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.programs import run_forked
from ctdbpy.runtime import configured, state
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import PERSISTENT_DATABASES, Node
from ctdbpy.store import tdb, volatile_copies

#: Timeout for all files together. The event has 30 s, and if it fails the daemon exits.
CHECK_TIMEOUT_S: Final = 20.0
_CRASHED: Final = "checking it ended with status"
_FILE: Final = re.compile(r".+\.tdb\.\d+")


def run(node: Node, event: Event) -> None:
    """Handle an event. Raises ServiceError."""
    if event.name == "init":
        clear_state(node)
        check_files(node)
        # Lets a health check see whether a database exists, without reading the configuration.
        (node.state / PERSISTENT_DATABASES).symlink_to(configured.paths(node).persistent)


def clear_state(node: Node) -> None:
    """Delete the state that scripts kept under the last daemon, except `lasting`. Raises ServiceError."""
    directory = node.state
    # Everything in this directory is deleted below, so an invalid value must not point to other files.
    if not directory.is_absolute() or len(directory.parts) < 4:
        raise ServiceError(
            f"cannot empty CTDB_SCRIPT_VARDIR='{directory}': "
            "it must be a directory of its own, as /var/lib/ctdb/scripts"
        )
    try:
        directory.mkdir(parents=True, exist_ok=True)
        for entry in directory.iterdir():
            if entry.name == state.PERSISTENT_DIR:
                continue
            if entry.is_dir() and not entry.is_symlink():
                shutil.rmtree(entry)
            else:
                entry.unlink()
    except OSError as error:
        raise ServiceError(f"cannot empty '{directory}': {error.strerror}") from None


def check_files(node: Node) -> None:
    """Check the database files. Raises ServiceError if a corrupt one cannot be moved."""
    max_copies = node.option_int("CTDB_MAX_CORRUPT_DB_BACKUPS", 10)
    paths = configured.paths(node)
    deadline_s = time.monotonic() + CHECK_TIMEOUT_S
    for path in _files(paths.persistent):
        if path.with_name(f".{path.name}.journal").exists():
            continue  # The daemon rebuilds it (`store.journal`).
        reason = _find_corruption(node, path, deadline_s, is_persistent=True)
        if reason.startswith(_CRASHED):
            _replace_with_note(path)
        if reason:
            node.warnings.append(
                f"WARNING: persistent database '{path}' is corrupt ({reason}); "
                "it is put aside, and its records are fetched from the other nodes"
            )
    for path in _files(paths.volatile):
        reason = _find_corruption(node, path, deadline_s, is_persistent=False)
        if reason:
            aside = _move_aside(path, max_copies)
            node.warnings.append(
                f"WARNING: volatile database '{path}' is corrupt ({reason}); it was renamed to '{aside.name}'"
            )
    node.warnings.extend(f"WARNING: {line}" for line in volatile_copies.free_space(paths.volatile))


def _files(directory: Path) -> list[Path]:
    # If the directory is missing, there are no files to check, and the daemon reports it.
    return sorted(path for path in directory.glob("*") if _FILE.fullmatch(path.name) and path.is_file())


def _find_corruption(node: Node, path: Path, deadline_s: float, *, is_persistent: bool) -> str:
    """What is wrong with a file; "" if nothing is, or if there was no time for the check.

    A child process does the check, because libtdb may crash on a corrupt file or wait for a lock.
    """
    check = partial(_check_in_child, path, is_persistent=is_persistent)
    try:
        result = run_forked(check, timeout_s=deadline_s - time.monotonic(), title=f"the check of {path}")
    except ProgramTimeout:
        node.warnings.append(
            f"WARNING: '{path}' is not checked: there was no time left, or another process has it locked"
        )
        return ""
    return result.output or (f"{_CRASHED} {result.status}" if result.status else "")


def _check_in_child(path: Path, *, is_persistent: bool) -> int:
    """Runs in the child: print what is wrong, if anything."""
    try:
        # A crash may have interrupted a transaction in a persistent file. Opening the file for writing
        # completes or undoes it. Locks in a volatile file mean nothing while no daemon runs.
        flags, open_flags = (tdb.DEFAULT, os.O_RDWR) if is_persistent else (tdb.NOLOCK, os.O_RDONLY)
        with tdb.Tdb.open(path, flags=flags, open_flags=open_flags) as file:
            file.check()
    except StoreError as error:
        sys.stdout.write(str(error))
    return 0


def _replace_with_note(path: Path) -> None:
    """Rename a persistent file. The note in its place is no TDB, which tells the daemon of the damage."""
    try:
        path.rename(f"{path}.corrupted.{datetime.now(UTC):%Y%m%d%H%M%S.%f}Z")
        replace_file(path, b"This database was corrupt, and has been renamed.\n", 0o600)
    except OSError as error:
        raise ServiceError(f"cannot put corrupt '{path}' aside: {error.strerror}") from None


def _move_aside(path: Path, max_copies: int) -> Path:
    now = datetime.now(UTC)
    aside = path.with_name(f"{path.name}.{now:%Y%m%d.%H%M%S}.corrupt")
    try:
        path.rename(aside)
        kept = sorted(path.parent.glob(f"{path.name}.*.corrupt"), reverse=True)
        for old in kept[max_copies:]:
            old.unlink()
    except OSError as error:
        raise ServiceError(f"cannot put corrupt '{path}' aside: {error.strerror}") from None
    return aside
