# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl db get`, `put`, `cat` and the like: commands about records.

KEY and VALUE are text, or 0x and hexadecimal digits. --nul adds a NUL to the key, because many keys of
Samba's programs end with one.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any, Final

import click

from ctdbpy.admin.commands import databases as commands
from ctdbpy.cli.ctdbctl.db.group import db
from ctdbpy.cli.ctdbctl.framework.commands import database_argument, yes_option
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.client import databases
from ctdbpy.client.targets import require_active
from ctdbpy.config.parsing.files import decode_text
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import RecordFlag
from ctdbpy.wire.records import RecordHeader
from ctdbpy.wire.text import escape_bytes

nul_option = click.option("--nul", is_flag=True, help="The key ends with a NUL.")

_OTHER_QUOTES: Final = "'`\u00b4\u2018\u2019\u201a\u201b\u201c\u201d\u201e\u201f\u2033\u00ab\u00bb"


@db.command("cat")
@supports_api
@database_argument
@click.option(
    "--local", is_flag=True, help="Show the records in this node's file only, including deleted ones."
)
@click.pass_obj
def cat(session: Session, database: str, local: bool) -> None:
    """Show all records of a database in the cluster."""
    count = show_records(
        session, _traverse_local(session, database) if local else _traverse_cluster(session, database)
    )
    if not session.as_json:
        click.echo(f"{count} records")


def _traverse_cluster(session: Session, database: str) -> Iterator[tuple[bytes, RecordHeader, bytes]]:
    if session.api:
        for each, header in session.client().traverse_with_headers(database):
            yield each.key, header, each.value
        return
    with session.connect() as connection:
        attached = databases.find_database(connection, database)
        require_active(connection, f"show the records of '{attached.name}' in the cluster")
        for record in connection.traverse(attached.db_id):
            # The traverse also returns deleted records of persistent databases that are not vacuumed yet.
            if record.value:
                yield record.key, record.header, record.value


def _traverse_local(session: Session, database: str) -> Iterator[tuple[bytes, RecordHeader, bytes]]:
    with session.connect() as connection:
        attached = databases.find_database(connection, database)
        with databases.open_file(connection, attached) as tdb:
            for record in databases.read_all(attached, tdb):
                yield record.key, record.header, record.value


@db.command("keys")
@supports_api
@database_argument
@click.pass_obj
def keys(session: Session, database: str) -> None:
    """Show the keys of all records of a database in the cluster."""
    shown = sorted(escape_bytes(key) for key, _header, _value in _traverse_cluster(session, database))
    session.show({"keys": shown}, lambda answer: "".join(f"{key}\n" for key in answer["keys"]), verbatim=True)


@db.command("get")
@supports_api
@database_argument
@click.argument("key")
@click.option("--copy", is_flag=True, help="Read a read-only copy. The record stays on its node.")
@nul_option
@click.pass_obj
def get(session: Session, database: str, key: str, copy: bool, nul: bool) -> None:
    """Show a record. A record of a volatile database moves to this node."""
    raw = parse_bytes(key, nul=nul)
    value = session.run(commands.get, database=database, key=raw, copy=copy).value
    answer = {"key": escape_bytes(raw), "value": escape_bytes(value), "value_hex": value.hex()}
    session.show(answer, lambda shown: f"{shown['value']}\n", verbatim=True)


@db.command("put")
@supports_api
@database_argument
@click.argument("key")
@click.argument("value")
@nul_option
@click.pass_obj
def put(session: Session, database: str, key: str, value: str, nul: bool) -> None:
    """Store a record. In a persistent or replicated database, one transaction stores it on every node.

    An empty VALUE deletes the record.
    """
    record = commands.Record(parse_bytes(key, nul=nul), parse_bytes(value))
    session.done(session.run(commands.put, database=database, records=(record,)).done)


@db.command("delete")
@supports_api
@database_argument
@click.argument("key")
@nul_option
@yes_option
@click.pass_obj
def delete(session: Session, database: str, key: str, nul: bool) -> None:
    """Delete a record."""
    record = commands.Record(parse_bytes(key, nul=nul), b"")
    session.confirm(f"the record '{key}' of '{database}' is lost")
    session.run(commands.put, database=database, records=(record,))
    session.done(f"the record is deleted from {database}")


@db.command("load")
@supports_api
@database_argument
@click.argument("file", type=click.File("rb"), default="-")
@click.pass_obj
def load(session: Session, database: str, file: Any) -> None:
    """Store the records of FILE, or of standard input, in one transaction.

    Each line is "KEY" "VALUE", including the quotes. 0x and hexadecimal digits stand for bytes. An empty
    value deletes the record. If a line is not valid, nothing is stored.
    """
    records = tuple(commands.Record(*each) for each in parse_records(file.read(), file.name))
    session.show_result(session.run(commands.load, database=database, records=records))


def parse_records(data: bytes, source: str) -> Iterator[tuple[bytes, bytes]]:
    """Key and value of each line of a file called `source`. Raises ConfigError, ClientError."""
    for number, line in enumerate(decode_text(data, source).split("\n"), start=1):
        if line.strip():
            yield _parse_line(line, f"{source}:{number}")


def _parse_line(line: str, where: str) -> tuple[bytes, bytes]:
    parts = line.split('"')
    if len(parts) != 5 or any(part.strip() for part in parts[::2]) or not parts[1]:
        raise ClientError(f'cannot load {where}: it is not "KEY" "VALUE"{_syntax_hint(parts)}')
    try:
        return parse_bytes(parts[1]), parse_bytes(parts[3])
    except ClientError as error:
        raise ClientError(f"cannot load {where}: {error}") from None


def _syntax_hint(parts: list[str]) -> str:
    """A hint for lines that a word processor or a spreadsheet has changed; "" if there is none."""
    outside = "".join(parts[::2])
    if other := next((letter for letter in outside if letter in _OTHER_QUOTES), ""):
        return f'; {other} is another kind of quote, write " there'
    if len(parts) == 5 and (between := parts[2].strip()):
        return f"; put only a blank between them, not '{between}'"
    return "; write a text that has quotes in it as 0x and hexadecimal digits" if len(parts) > 5 else ""


@db.command("push")
@supports_api
@database_argument
@click.argument("key")
@click.argument("value")
@nul_option
@click.pass_obj
def push(session: Session, database: str, key: str, value: str, nul: bool) -> None:
    """Store a record of a volatile database on this node, and copies of it on all active nodes."""
    raw, data = parse_bytes(key, nul=nul), parse_bytes(value)
    session.done(session.run(commands.push, database=database, key=raw, value=data).done)


# -- text -------------------------------------------------------------------------------------------


def parse_bytes(text: str, *, nul: bool = False) -> bytes:
    """Parse a key or value: text, or 0x and hexadecimal digits."""
    if text.startswith("0x"):
        try:
            data = bytes.fromhex(text[2:])
        except ValueError:
            raise ClientError(f"cannot use '{text}': these are not hexadecimal digits in pairs") from None
    else:
        data = text.encode("utf-8", "surrogateescape")
    return data + b"\0" if nul else data


def record_fields(key: bytes, header: RecordHeader, value: bytes) -> dict[str, Any]:
    """A record as JSON fields."""
    flags = [flag.name for flag in RecordFlag if header.flags & flag]
    return {
        "key": escape_bytes(key),
        "key_hex": key.hex(),
        "dmaster": header.dmaster,
        "rsn": header.rsn,
        "flags": flags,
        "value": escape_bytes(value),
        "value_hex": value.hex(),
    }


def show_records(session: Session, records: Iterable[tuple[bytes, RecordHeader, bytes]]) -> int:
    """Print records one by one, because there may be many. In JSON they form one answer.

    Returns the number of records.
    """
    count = 0
    for key, header, value in records:
        answer = record_fields(key, header, value)
        if session.as_json:
            click.echo(("," if count else '{"records": [') + "\n" + json.dumps(answer), nl=False)
            session.has_output = True
        else:
            click.echo(format_record(answer), nl=False)
        count += 1
    if session.as_json:
        click.echo("\n]}" if count else '{"records": []}')
    return count


def format_record(answer: dict[str, Any]) -> str:
    """A record as text."""
    flags = f" {' '.join(answer['flags'])}" if answer["flags"] else ""
    head = f"{answer['key']}  (dmaster {answer['dmaster']}, rsn {answer['rsn']}{flags})\n"
    return f"{head}    {answer['value']}\n"
