# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes the backup of a cluster from the files of each node and one copy of each database."""

from __future__ import annotations

import os
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO, Final

import ctdbpy
from ctdbpy.backup.archive import COMPRESS_FAST, ArchiveReader, ArchiveWriter
from ctdbpy.backup.backup_series import BackupSeries, create_backup_file
from ctdbpy.backup.collection import HostFile, collect_files
from ctdbpy.backup.encryption import encrypt
from ctdbpy.backup.manifest import ArchiveMember, DatabaseEntry, FileEntry, Manifest, NodeEntry
from ctdbpy.client import databases
from ctdbpy.client.backups import write_backup_to
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.config.configuration import load
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ConfigError, CtdbpyError
from ctdbpy.store.databases import persistent_files
from ctdbpy.system.ssh import memory_file
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

SECRETS_MEMBER: Final = "secrets.tar.gz.gpg"
#: Samba's secrets in cluster databases: the machine account's password, and those of local users.
SAMBA_SECRET_DATABASES: Final = frozenset({"secrets.tdb", "passdb.tdb"})
#: The API's database has the private key of its CA.
SECRET_DATABASES: Final = SAMBA_SECRET_DATABASES | {"ctdbpy_api.tdb", "ctdbpy_alerts.tdb"}

#: The beginning of the names that `ctdbctl backup create` gives.
PREFIX: Final = "cluster-"


@dataclass(frozen=True, slots=True)
class NodePart:
    """The files of one node. missing: what could not be read, with the reasons."""

    node: NodeEntry
    belongings: tuple[HostFile, ...]
    missing: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class DatabasePart:
    """One committed state of a database, in the format of `ctdb backupdb`."""

    name: str
    flags: DbFlag
    records: int
    file: IO[bytes]


# -- the part of one node ---------------------------------------------------------------------------


def collect_local_part(paths: Paths, number: int, *, secrets: bool) -> NodePart:
    """Collect this host's files, as those of the node with this number."""
    nodes = str(paths.cluster)
    try:
        configuration = load(paths)
    except ConfigError:
        persistent = paths.persistent  # The error is reported when the files are collected.
    else:
        persistent = configuration.paths.persistent
        if configuration.cluster is None:
            nodes = configuration.paths.nodes
    source = nodes if nodes.startswith("!") else os.path.realpath(nodes)
    files, missing = collect_files(paths, secrets=secrets)
    node = NodeEntry(number, "", "", str(persistent), source)
    return NodePart(node, files, missing)


def write_part(file: IO[bytes], part: NodePart, stored: Iterable[DatabasePart] = ()) -> None:
    """Write a node's part as an archive.

    The node that makes a backup reads such archives, and so does a host that is restored as this node.
    """
    writer = ArchiveWriter()
    files = _add_files(writer, [part])
    writer.write(file, _manifest([part], _add_databases(writer, stored), files, part.missing), COMPRESS_FAST)


def read_part(file: IO[bytes]) -> NodePart:
    """Read an archive of `write_part` that has no databases. Raises DamagedBackup."""
    archive = ArchiveReader(file)
    contents = {member.name: content.read() for member, content in archive.members()}
    manifest = archive.manifest
    return NodePart(
        manifest.nodes[0],
        tuple(
            to_host_file(each, contents[each.member.name] if each.member else b"") for each in manifest.files
        ),
        manifest.missing,
    )


def to_host_file(file: FileEntry, content: bytes) -> HostFile:
    """Convert a file of a backup to a file of a host."""
    return HostFile(
        file.path, content, file.target, file.mode, file.owner, file.group, file.mount, file.is_secret
    )


# -- databases --------------------------------------------------------------------------------------


def read_databases(
    connection: Connection, scratch: Path, stack: ExitStack, *, secrets: bool, progress: Callable[[str], None]
) -> tuple[list[DatabasePart], list[str]]:
    """Copy all persistent and replicated databases. Returns the copies, and why others could not be read.

    The copies are unnamed files in `scratch`, or in memory if they contain secrets. Raises OSError.
    """
    attached = databases.list_databases(connection, connection.pnn)
    parts, missing = [], _unopened_databases(connection, attached)
    wanted = [
        each for each in attached if not each.is_volatile and (secrets or each.name not in SECRET_DATABASES)
    ]
    for number, database in enumerate(sorted(wanted, key=lambda each: each.name), 1):
        is_secret = database.name in SECRET_DATABASES
        progress(f"'{database.name}' is copied (database {number} of {len(wanted)})")
        file = stack.enter_context(_anonymous_file(scratch, in_memory=is_secret))
        try:
            with databases.open_file(connection, database) as tdb:
                written = write_backup_to(
                    file, database.name, database.name, database.flags, database.db_id, tdb
                )
        except NoDaemon:
            raise
        except CtdbpyError as error:
            missing.append(f"database '{database.name}': {error}")
            continue
        file.flush()
        parts.append(DatabasePart(database.name, database.flags, written.records, file))
    return parts, missing


def _unopened_databases(connection: Connection, attached: list[databases.Database]) -> list[str]:
    """For each persistent database whose file the daemon could not open, the reason. Raises OSError."""
    persistent = [each for each in attached if each.flags & DbFlag.PERSISTENT]
    if not persistent:
        return []
    directory = Path(connection.ask(Control.GETDBPATH, persistent[0].db_id)).parent
    names = persistent_files(directory, connection.pnn).keys() - {each.name for each in persistent}
    problems = {name: connection.try_ask(Control.DB_GET_HEALTH, db_id_of(name)) for name in sorted(names)}
    return [f"database '{name}': {problem}" for name, problem in problems.items() if problem]


def _anonymous_file(scratch: Path, *, in_memory: bool) -> IO[bytes]:
    if in_memory:
        return memory_file()
    return tempfile.TemporaryFile(dir=scratch, prefix=".cluster-")


# -- the whole cluster ----------------------------------------------------------------------------


def write_cluster(
    path: Path, parts: Sequence[NodePart], stored: Sequence[DatabasePart], missing: Iterable[str], key: bytes
) -> Manifest:
    """Write the backup of a cluster, readable only by its owner. Without a key it has no secrets.

    It is written to a temporary file first and then renamed. So `path` is never incomplete.
    Raises OSError, ClientError.
    """
    missing = [*missing, *(f"node {part.node.number}: {each}" for part in parts for each in part.missing)]
    writer, member = ArchiveWriter(), None
    with create_backup_file(path) as file, ExitStack() as stack:
        if key:
            sealed = stack.enter_context(tempfile.TemporaryFile(dir=path.parent))
            encrypt(key, lambda target: _write_secrets(target, parts, stored), sealed)
            member = writer.add(SECRETS_MEMBER, sealed)
        plain = _add_databases(
            writer, (each for each in stored if not key or each.name not in SECRET_DATABASES)
        )
        files = _add_files(writer, [_filter_files(part, is_secret=False) for part in parts])
        manifest = _manifest(parts, plain, files, missing, member)
        writer.write(file, manifest)
    return manifest


def _write_secrets(file: IO[bytes], parts: Sequence[NodePart], stored: Sequence[DatabasePart]) -> None:
    writer = ArchiveWriter()
    entries = _add_databases(writer, (each for each in stored if each.name in SECRET_DATABASES))
    files = _add_files(writer, [_filter_files(part, is_secret=True) for part in parts])
    writer.write(file, _manifest(parts, entries, files))


def _manifest(
    parts: Sequence[NodePart],
    stored: tuple[DatabaseEntry, ...],
    files: tuple[FileEntry, ...],
    missing: Iterable[str] = (),
    sealed: ArchiveMember | None = None,
) -> Manifest:
    return Manifest(
        made=time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        program=f"ctdbpy {ctdbpy.__version__}",
        nodes=tuple(part.node for part in parts),
        databases=stored,
        files=files,
        missing=tuple(missing),
        sealed=sealed,
    )


def _add_databases(writer: ArchiveWriter, stored: Iterable[DatabasePart]) -> tuple[DatabaseEntry, ...]:
    return tuple(
        DatabaseEntry(
            each.name, int(each.flags), each.records, writer.add(f"databases/{each.name}.backup", each.file)
        )
        for each in stored
    )


def _add_files(writer: ArchiveWriter, parts: Sequence[NodePart]) -> tuple[FileEntry, ...]:
    """The files of all nodes. A file that is identical on several nodes is stored once."""
    nodes: dict[HostFile, list[int]] = {}
    for part in parts:
        for each in part.belongings:
            nodes.setdefault(each, []).append(part.node.number)
    variants = Counter(each.path for each in nodes)
    files = []
    for each, numbers in sorted(nodes.items(), key=lambda item: (item[0].path, item[1])):
        prefix = "files" if variants[each.path] == 1 else f"node-{'+'.join(map(str, numbers))}"
        member = None if each.target else writer.add(f"{prefix}{each.path}", each.content)
        files.append(
            FileEntry(
                each.path,
                tuple(numbers),
                each.mode,
                each.owner,
                each.group,
                member,
                each.target,
                each.mount,
                each.is_secret,
            )
        )
    return tuple(files)


def _filter_files(part: NodePart, *, is_secret: bool) -> NodePart:
    return replace(
        part, belongings=tuple(each for each in part.belongings if each.is_secret is is_secret), missing=()
    )


# -- retention ----------------------------------------------------------------------------------


def new_path(directory: Path, *, is_whole: bool, prefix: str = PREFIX) -> Path:
    """The path for a backup that is made now."""
    return BackupSeries(directory, prefix).new_path(is_complete=is_whole)


def prune_backups(directory: Path, keep: int, prefix: str = PREFIX) -> list[Path]:
    """Delete and return the old backups of a cluster, as `BackupSeries.prune` does."""
    return BackupSeries(directory, prefix).prune(keep)
