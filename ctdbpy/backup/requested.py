# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes a backup for a command that has no privileges, as in the API.

A backup may take longer than a node action. So one action begins a job, and another reads how far that is.
"""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.backup import catalogue, cluster_backup, nightly, nightly_backup
from ctdbpy.backup.messages import Attempt
from ctdbpy.backup.subject import BACK_UP_NOW, NIGHTLY_TIMEOUT_S
from ctdbpy.errors import ClientError, CtdbpyError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.runtime import checks, jobs, typed_json
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import identify
from ctdbpy.runtime.state import StateFile
from ctdbpy.waiting import attempts

#: The agent starts a job within a second, and is itself replaced within 40 s.
_START_TIMEOUT_S: Final = 60.0
_FOLLOW_S: Final = 5.0
_POLL_INTERVAL_S: Final = 0.1
#: Programs read each file in some directories below these, and others do not outlast a reboot.
_SYSTEM_DIRECTORIES: Final = (
    *("/bin", "/boot", "/dev", "/etc", "/lib", "/lib64", "/proc", "/run", "/sbin", "/sys", "/usr"),
    "/var/spool",
)


_ATTEMPT: Final = StateFile("backup/requested", Attempt)


def begin(node: Node, *, directory: str) -> object:
    """The action: check the directory, and start the job. Returns the `Attempt`, for JSON."""
    with checks.locked(node.state_dir("backup") / "requested.lock"):
        if (last := _last_attempt(node)) and not last.has_ended:
            raise ClientError("cannot make a backup: this node is making one; wait until it has ended")
        target = Path(os.path.realpath(prepare(node, directory=directory)))
        is_local = target.stat().st_dev == node.state.stat().st_dev
        attempt = Attempt(
            secrets.token_hex(8), str(target), catalogue.has_key(node), is_local, time.monotonic()
        )
        _ATTEMPT.write(node, attempt)
        jobs.trigger(node, BACK_UP_NOW)
    return typed_json.encode(attempt)


def follow(node: Node, *, attempt_id: str, step: str) -> object:
    """The action: returns the `Attempt` when it has gone beyond `step`, or after some seconds."""
    for _ in attempts(_POLL_INTERVAL_S, _FOLLOW_S):
        attempt = _last_attempt(node)
        if attempt is None or attempt.id != attempt_id:
            raise ClientError("cannot tell how the backup has ended; see the list of backups")
        if attempt.has_ended or attempt.step != step:
            break
    return typed_json.encode(attempt)


def prepare(node: Node, *, directory: str) -> str:
    """The action: check a directory or the default one, and create it if its parent exists. Returns it."""
    path = Path(directory) if directory else catalogue.default_directory(node)
    cannot = f"cannot use {str(path)!r}"
    if not path.is_absolute() or not str(path).isprintable():
        raise ClientError(f"{cannot}: give an absolute path")
    real = Path(os.path.realpath(path))
    # The directory of the nightly backups is root's choice. If it is missing, its file system may be, too.
    if path != Path(node.option("CTDB_BACKUP_DIR")):
        if real == Path("/") or any(map(real.is_relative_to, _SYSTEM_DIRECTORIES)):
            raise ClientError(f"{cannot}: it belongs to the system; choose another directory")
        nightly.check_place(node, path)
        try:
            with suppress(FileExistsError):
                real.mkdir(mode=0o700)
        except OSError as error:
            raise ClientError(f"cannot create {str(path)!r}: {error.strerror}") from None
    nightly.check_directory(node, path)
    return str(path)


def store_key(node: Node, *, passphrase: str, is_dry_run: bool) -> None:
    """The action: give the node its key. It never replaces one: earlier backups would be lost with it."""
    path = nightly_backup.key_path(node)
    if os.path.lexists(path):
        if not secrets.compare_digest(nightly.load_key(path), passphrase.encode()):
            raise ClientError(f"'{path}' has another passphrase; give that one, or none")
    elif not is_dry_run:
        path.parent.mkdir(mode=0o700, exist_ok=True)
        replace_file(path, f"{passphrase}\n".encode(), 0o600)


def back_up(node: Node) -> None:
    """The job. The command reports a failure, so the node's status does not."""
    asked = _last_attempt(node)
    if asked is None or asked.has_ended:
        return
    attempt = replace(asked, process=identify(os.getpid()))
    _ATTEMPT.write(node, attempt)
    try:
        ended = _write(node, attempt, lambda step: _ATTEMPT.try_write(node, replace(attempt, step=step)))
    except CtdbpyError as error:
        ended = replace(attempt, error=str(error))
    _ATTEMPT.write(node, ended)


def _write(node: Node, attempt: Attempt, progress: Callable[[str], None]) -> Attempt:
    key_file = nightly_backup.key_path(node) if attempt.has_secrets else None
    key = nightly.load_key(key_file) if key_file else b""
    with node.connect() as connection:
        path, manifest, _old = cluster_backup.create(
            connection,
            Path(attempt.directory),
            keep=None,
            key=key,
            progress=progress,
            # No series prunes these names, and no two nodes choose the same one.
            prefix=f"manual-node{connection.pnn}-",
            check_parts=lambda parts: nightly.compare_keys(key_file, key, parts),
        )
    return replace(attempt, path=str(path), summary=manifest.summary, missing=manifest.missing)


def _last_attempt(node: Node) -> Attempt | None:
    """It has an error if its job has died, has not started, or hangs."""
    attempt = _ATTEMPT.read(node)
    if attempt is None or attempt.has_ended:
        return attempt
    if not attempt.process:
        if time.monotonic() - attempt.asked_s < _START_TIMEOUT_S:
            return attempt
        return replace(attempt, error="cannot make a backup: the node's agent does not start it; see its log")
    if identify(int(attempt.process.partition(" ")[0])) == attempt.process:
        if time.monotonic() - attempt.asked_s < _START_TIMEOUT_S + NIGHTLY_TIMEOUT_S:
            return attempt
        # The agent has killed the job by now, so it waits in the kernel.
        return replace(attempt, error=f"cannot make a backup: it hangs; check '{attempt.directory}'")
    # The job may have ended well since the first reading.
    attempt = _ATTEMPT.read(node) or attempt
    if attempt.has_ended:
        return attempt
    return replace(attempt, error="cannot make a backup: its process has ended; see the node's log")
