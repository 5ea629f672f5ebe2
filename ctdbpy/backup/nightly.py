# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes the cluster's nightly backup. `backup.nightly_backup` declares this job.

Each node checks its directory and its key in each run, so a mistake shows before a backup is due.
"""

from __future__ import annotations

import logging
import os
import secrets
import stat
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from ctdbpy.backup import catalogue, cluster_backup
from ctdbpy.backup.creation import NodePart, prune_backups
from ctdbpy.backup.encryption import read_key
from ctdbpy.backup.nightly_backup import NightlyOptions, read_options
from ctdbpy.backup.nightly_schedule import Result, Schedule, Series
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.transactions import Values
from ctdbpy.conditions import codes
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError, CtdbpyError
from ctdbpy.runtime import configured
from ctdbpy.runtime.declarations import Outcome
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.options import script_options
from ctdbpy.runtime.script_database import Record
from ctdbpy.servers.nfs.servers.selection import configured_server
from ctdbpy.servers.smb import configuration_cache

log = logging.getLogger(__name__)

#: Nodes whose options differ have a series each. With one for all, each would begin it again and again.
_SERIES: Final = Record("ctdbpy nightly backups", Series)
_SERIES_MAX: Final = 32
_NUMBER_BITS: Final = 24


def back_up_if_due(node: Node) -> Outcome:
    """The job. Raises CtdbpyError if the cluster's record is out of reach."""
    with node.connect() as connection:
        if _is_at_remote_site(node, connection.pnn):
            return Outcome()
        try:
            options = read_options(node)
            check_directory(node, options.directory)
            key = load_key(options.key_file) if options.key_file else b""
        except CtdbpyError as error:
            return Outcome([codes.NIGHTLY_BACKUP_FAILED(error=str(error))], needs_retry=True)

        series = _find(_SERIES.read(connection), options)
        schedule = Schedule(connection.pnn, active(Cluster(connection).nodes()), time.time(), options.time)
        if not schedule.is_due(series):
            return Outcome(schedule.problems(series))
        begun = schedule.begin(series)
        if not _commit(connection, options, series, begun):
            # Another node was quicker. Its commit causes the next run.
            return Outcome(None)
        catalogue.remember(node, directory=str(options.directory))
        ended = _back_up(connection, options, key, begun, has_partial=schedule.has_partial(series))
        _commit(connection, options, begun, ended)
        return Outcome(ended.problems)


def end_attempts(values: Values) -> None:
    """In a backup of ctdb.tdb, end the attempt that was running: it has made this backup."""

    def ended(series: Series) -> Series:
        if series.result is not Result.RUNNING:
            return series
        return replace(series, result=Result.COMPLETE, problems=())

    _SERIES.update_in(values, lambda all_series: list(map(ended, all_series)))


def check_directory(node: Node, directory: Path) -> None:
    """Raise ClientError unless backups are safe there.

    A missing directory is not created, except the node's own: its file system may not be mounted.
    """
    cannot = f"cannot use '{directory}'"
    try:
        if directory == catalogue.local_directory(node):
            directory.mkdir(mode=0o700, exist_ok=True)
        status = directory.stat()
    except FileNotFoundError:
        raise ClientError(f"{cannot}: mount its file system, or create it with 'mkdir -m 700'") from None
    except OSError as error:
        raise ClientError(f"{cannot}: {error.strerror}") from None
    if not stat.S_ISDIR(status.st_mode):
        raise ClientError(f"{cannot}: it is not a directory")
    # A restore runs the event scripts of its backup as root.
    if status.st_uid != os.geteuid() or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
        raise ClientError(f"{cannot}: other users could replace backups; give it to root, with mode 700")
    check_place(node, directory)


def check_place(node: Node, directory: Path) -> None:
    """Raise ClientError if clients reach a directory, or backups contain it. It need not exist."""
    cannot = f"cannot use '{directory}'"
    spellings = (directory, directory.resolve())
    for what, top in _unsafe_places(node):
        if any(each.is_relative_to(top) for each in spellings):
            raise ClientError(f"{cannot}: it lies in the {what} '{top}'; choose another directory")


def load_key(path: Path) -> bytes:
    """The passphrase for the secrets. Raises ClientError."""
    try:
        mode = path.lstat().st_mode
    except OSError as error:
        raise ClientError(
            f"cannot read the key '{path}': {error.strerror}; put the same passphrase there on each node, "
            "or set CTDB_BACKUP_SECRETS to 'no'"
        ) from None
    if not stat.S_ISREG(mode) or mode & (stat.S_IRWXG | stat.S_IRWXO):
        raise ClientError(f"cannot use the key '{path}': it must be a plain file with mode 600")
    return read_key(path)


def _is_at_remote_site(node: Node, pnn: int) -> bool:
    file = configured.cluster_file(node)
    return file is not None and pnn not in file.at_site(file.effective_main_site)


def _unsafe_places(node: Node) -> Iterator[tuple[str, Path]]:
    """The directories that clients reach, and those that each backup contains. Both with their kind."""
    paths = Paths.from_environment(node.environ)
    for directory in (paths.etc, paths.cluster.parent):
        yield "configuration directory", directory
    samba = configuration_cache.load(node) if node.is_enabled("50.samba") else None
    for share in samba.shares() if samba else ():
        if not share.is_parent:
            yield "share", Path(share.directory)
    exports = []
    if node.is_enabled("60.nfs"):
        # 60.nfs reports a configuration that cannot be read. That is no reason to go without backups.
        with suppress(CtdbpyError), script_options(node, "60.nfs") as nfs_node:
            exports = configured_server(nfs_node).exports()
    for export in exports:
        yield "export", Path(export.directory)


def _back_up(
    connection: Connection, options: NightlyOptions, key: bytes, series: Series, *, has_partial: bool
) -> Series:
    """Make a backup, and prune old ones. Returns the record with the result."""
    try:
        path, manifest, _old = cluster_backup.create(
            connection,
            options.directory,
            keep=None,
            key=key,
            progress=lambda _text: None,
            prefix=series.prefix,
            check_parts=partial(compare_keys, options.key_file, key),
        )
    except CtdbpyError as error:
        problem = codes.NIGHTLY_BACKUP_FAILED(error=f"on node {connection.pnn}: {error}")
        return replace(series, result=Result.FAILED, problems=(problem,))

    if manifest.missing:
        problem = codes.NIGHTLY_BACKUP_INCOMPLETE(missing="; ".join(manifest.missing))
        series = replace(series, result=Result.PARTIAL, problems=(problem,))
    else:
        series = replace(series, result=Result.COMPLETE, problems=())
    try:
        if manifest.missing and has_partial:
            # While a node is off, the retries of one day would push out the backups of the days before.
            path.unlink()
            return series
        if manifest.missing:
            series = replace(series, partial_s=series.began_s)
        log.info("made the backup '%s'", path)
        for old in prune_backups(options.directory, options.keep, series.prefix):
            log.info("deleted the old backup '%s'", old)
    except OSError as error:
        problem = codes.NIGHTLY_BACKUP_FAILED(error=f"cannot delete '{error.filename}': {error.strerror}")
        return replace(series, problems=(*series.problems, problem))
    return series


def compare_keys(key_file: Path | None, key: bytes, parts: Sequence[NodePart]) -> list[str]:
    """If keys differ, the administrator's copy may not open this backup. So it must not replace others."""
    if key_file is None:
        return []
    problems = []
    for part in parts:
        contents = [each.content for each in part.belongings if each.path == str(key_file)]
        keys = [each.partition(b"\n")[0].rstrip(b"\r") for each in contents]
        # A node that has sent no files is reported already.
        if part.belongings and keys != [key]:
            problems.append(f"the same key on all nodes: '{key_file}' differs on node {part.node.number}")
    return problems


def _find(stored: Sequence[Series], options: NightlyOptions) -> Series:
    """The series for these options; a new one if the cluster has none."""
    directory, has_secrets = str(options.directory), options.key_file is not None
    for each in stored:
        if (each.directory, each.has_secrets) == (directory, has_secrets):
            return each
    return Series(directory, has_secrets, secrets.randbits(_NUMBER_BITS))


def _commit(connection: Connection, options: NightlyOptions, before: Series, after: Series) -> bool:
    """Store a series, unless another attempt has begun since `before`. Returns True if it is stored."""
    is_stored = False

    def change(stored: list[Series]) -> list[Series]:
        nonlocal is_stored
        latest = _find(stored, options)
        is_stored = (latest.node, latest.began_s) == (before.node, before.began_s)
        if not is_stored:
            return stored
        others = [each for each in stored if each is not latest]
        return [*others, after][-_SERIES_MAX:]

    _SERIES.update(connection, change)
    return is_stored
