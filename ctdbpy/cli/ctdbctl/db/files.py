# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl db backup`, `restore` and the like: copy databases and records to files and back."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from tempfile import TemporaryDirectory

import click

from ctdbpy.cli.ctdbctl.db.group import db
from ctdbpy.cli.ctdbctl.db.records import format_record, nul_option, parse_bytes, record_fields, show_records
from ctdbpy.cli.ctdbctl.framework.commands import database_argument, wait_option, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.client import backups, databases
from ctdbpy.client.backups import Backup
from ctdbpy.errors import ClientError
from ctdbpy.store.kept_copies import database_of
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import RecordHeader, db_id_of


@db.command("backup")
@database_argument
@click.argument("file")
@wait_option
@click.pass_obj
def backup(session: Session, database: str, file: str) -> None:
    """Write this node's copy of a database into FILE; upstream's `ctdb restoredb` reads it too."""
    with session.connect() as connection:
        attached = databases.find_database(connection, database)
        with databases.open_file(connection, attached) as tdb:
            try:
                written = backups.write_backup(
                    file,
                    attached.name,
                    attached.flags,
                    attached.db_id,
                    tdb,
                    lambda records: session.progress(f"all records are written; {records} are"),
                )
            except OSError as error:
                raise ClientError(f"cannot write '{file}': {error.strerror}") from error
    text = f"{written.records} records of {attached.name} are in {file}"
    session.done(text, file=file, records=written.records)


@db.command("restore")
@click.argument("file")
@click.option("--to", "name", metavar="NAME", help="Restore into the database NAME.")
@yes_option
@wait_option
@click.pass_obj
def restore(session: Session, file: str, name: str | None) -> None:
    """Replace all records of a database by those in FILE, a backup or a kept copy, on every node."""
    with _open_backup(file) as source:
        _restore(session, source, name)


def _restore(session: Session, source: Backup, name: str | None) -> None:
    # Imported here, because it loads the desired state's modules, which no other command of `db` needs.
    from ctdbpy.backup import restore_audit

    backups.check_backup(source)
    target = name or source.name
    timestamp = datetime.fromtimestamp(source.time_s, UTC).astimezone().isoformat(sep=" ", timespec="seconds")
    session.confirm(
        f"all records of '{target}' are replaced on every node by the {source.records} of {timestamp}"
    )
    with session.cluster() as cluster, restore_audit.recorded(cluster.connection, target):
        database = databases.attach(cluster.connection, target, source.flags)
        databases.replace_records(
            cluster, database, backups.read_buffers(source), count=source.records, renumber=True
        )
    session.done(f"{target} has the {source.records} records of {timestamp}", records=source.records)


@db.command("show-backup")
@click.argument("file")
@click.pass_obj
def show_backup(session: Session, file: str) -> None:
    """Show the records in FILE, a backup or a kept copy, without the daemon."""
    with _open_backup(file) as source:
        records = (each for buffer in backups.read_buffers(source) for each in buffer.records)
        show_records(session, ((each.key, each.header, each.value) for each in records))


@db.command("file-get")
@click.argument("file")
@click.argument("key")
@click.option(
    "-o", "--output", metavar="FILE", help="Write the header and the value to this file, as raw bytes."
)
@nul_option
@click.pass_obj
def file_get(session: Session, file: str, key: str, output: str | None, nul: bool) -> None:
    """Show a record of a TDB file, without asking the daemon."""
    raw = parse_bytes(key, nul=nul)
    with Tdb.open(file, open_flags=os.O_RDWR) as tdb:
        data = tdb.fetch(raw)
    if data is None or len(data) < RecordHeader.SIZE:
        raise ClientError(f"cannot find key '{key}' in '{file}': there is no such record with a header")
    if output is not None:
        try:
            with open(os.open(output, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as out:
                out.write(data)
        except OSError as error:
            raise ClientError(f"cannot write '{output}': {error.strerror}") from error
    answer = record_fields(raw, RecordHeader.unpack(data), data[RecordHeader.SIZE :])
    session.show(answer, format_record, verbatim=True)


@db.command("file-put")
@click.argument("file")
@click.argument("key")
@click.argument("value")
@click.option("--rsn", type=click.IntRange(0, 2**64 - 1), default=0, show_default=True)
@click.option("--dmaster", type=click.IntRange(0, 2**32 - 1), default=0, show_default=True)
@nul_option
@yes_option
@click.pass_obj
def file_put(session: Session, file: str, key: str, value: str, rsn: int, dmaster: int, nul: bool) -> None:
    """Store a record directly in a TDB file. The daemon does not notice, and checks nothing."""
    session.confirm(f"'{file}' is changed without the daemon, on this node only")
    with Tdb.open(file, open_flags=os.O_RDWR) as tdb:
        tdb.store(parse_bytes(key, nul=nul), RecordHeader(rsn, dmaster).pack() + parse_bytes(value))
    session.done(f"the record is stored in {file}")


@contextmanager
def _open_backup(path: str) -> Iterator[Backup]:
    """The backup in a file. A kept copy is a TDB file, and is turned into a temporary backup."""
    with ExitStack() as stack:
        try:
            if name := database_of(path):
                kept_s = int(os.stat(path).st_mtime)
                scratch = os.path.join(stack.enter_context(TemporaryDirectory()), "backup")
                with Tdb.open(path, open_flags=os.O_RDWR) as tdb:
                    source = backups.write_backup(scratch, name, DbFlag.PERSISTENT, db_id_of(name), tdb)
                source = replace(source, time_s=kept_s)
            else:
                source = backups.read_backup(path)
        except OSError as error:
            raise ClientError(f"cannot read '{path}': {error.strerror}") from error
        yield source
