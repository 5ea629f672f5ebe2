# SPDX-License-Identifier: GPL-3.0-or-later
"""Commands of `ctdb` about whole databases."""

from __future__ import annotations

from ctdbpy.cli.compat.ctdb.records import open_database, print_record
from ctdbpy.cli.compat.ctdb.tool import BadUsage, CommandFailed, Tool, exit_code_for, warn
from ctdbpy.client import databases
from ctdbpy.client.connection import Refused, TimeUp
from ctdbpy.client.nodes import connected
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import DbFlag, NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control

_KINDS = {
    "persistent": DbFlag.PERSISTENT,
    "replicated": DbFlag.REPLICATED,
    "readonly": DbFlag.READONLY,
    "sticky": DbFlag.STICKY,
}


def do_getdbmap(tool: Tool) -> None:
    found = databases.list_databases(tool.connection, tool.cmd_pnn)
    if tool.options.is_machine:
        tool.print_row("ID", "Name", "Path", "Persistent", "Sticky", "Unhealthy", "Readonly", "Replicated")
    else:
        print(f"Number of databases:{len(found)}")
    for database in found:
        info = databases.describe(tool.connection, database, tool.cmd_pnn)
        labels = {
            "PERSISTENT": database.flags & DbFlag.PERSISTENT,
            "STICKY": database.flags & DbFlag.STICKY,
            "READONLY": database.flags & DbFlag.READONLY,
            "REPLICATED": database.flags & DbFlag.REPLICATED,
            "UNHEALTHY": info.health,
        }
        if tool.options.is_machine:
            order = ("PERSISTENT", "STICKY", "UNHEALTHY", "READONLY", "REPLICATED")
            flags = (int(bool(labels[word])) for word in order)
            tool.print_row(f"0x{database.db_id:08X}", database.name, info.path, *flags)
        else:
            text = "".join(f" {word}" for word, is_set in labels.items() if is_set)
            print(f"dbid:0x{database.db_id:08x} name:{database.name} path:{info.path}{text}")


def do_getdbstatus(tool: Tool, name: str) -> None:
    database = tool.database(name)
    info = databases.describe(tool.connection, database, tool.cmd_pnn)
    print(f"dbid: 0x{database.db_id:08x}\nname: {database.name}\npath: {info.path}")
    for flag in (DbFlag.PERSISTENT, DbFlag.REPLICATED, DbFlag.STICKY, DbFlag.READONLY):
        print(f"{flag.name}: {'yes' if database.flags & flag else 'no'}")
    print(f"HEALTH: {info.health or 'OK'}")


def do_getdbseqnum(tool: Tool, name: str) -> None:
    database = tool.database(name)
    with tool.on_error(f"Failed to get sequence number for DB {database.name}"):
        print(f"0x{tool.ask(Control.GET_DB_SEQNUM, database.db_id):x}")


def do_attach(tool: Tool, name: str, kind: str = "") -> None:
    if kind and kind not in _KINDS:
        raise BadUsage
    try:
        databases.attach(tool.connection, name, _KINDS.get(kind, DbFlag(0)))
    except Refused as error:
        raise CommandFailed(
            exit_code_for(error), f"attach: {name} failed to get db_id, ret={error.status}"
        ) from None
    # Upstream's program opens the file next. That also shows whether this process may use it.
    databases.open_file(tool.connection, tool.database(name)).close()


def do_detach(tool: Tool, first: str, *others: str) -> int:
    _check_detachable(tool)
    code = 0
    for name in (first, *others):
        try:
            database = tool.database(name)
        except CommandFailed as failed:
            warn(failed.text)
            continue
        if not database.is_volatile:
            raise CommandFailed(1, "Only volatile databases can be detached")
        try:
            databases.detach(tool.all_nodes, database)
        except ClientError as error:
            warn(f"Database {database.name} detach failed")
            code = exit_code_for(error)
    return code


def do_setdbreadonly(tool: Tool, name: str) -> None:
    _set_mode(tool, name, Control.SET_DB_READONLY, "READONLY")


def do_setdbsticky(tool: Tool, name: str) -> None:
    _set_mode(tool, name, Control.SET_DB_STICKY, "STICKY")


def do_catdb(tool: Tool, name: str) -> int:
    database = tool.database(name)
    open_database(tool, database).close()
    count, code = 0, 0
    try:
        for record in tool.connection.traverse(database.db_id):
            # The traverse also returns deleted records of persistent databases that are not vacuumed yet.
            if record.value:
                print_record(record.key, record.header, record.value)
                count += 1
    except (TimeUp, Refused) as error:
        code = exit_code_for(error)
    print(f"Dumped {count} records")
    return code


def do_cattdb(tool: Tool, name: str) -> None:
    database = tool.database(name)
    count = 0
    with open_database(tool, database) as tdb:
        for record in databases.read_all(database, tdb):
            print_record(record.key, record.header, record.value)
            count += 1
    print(f"Dumped {count} record(s)")


def _set_mode(tool: Tool, name: str, opcode: Control, mode: str) -> None:
    database = tool.database(name)
    if not database.is_volatile:
        raise CommandFailed(1, f"{mode} can be set only on volatile DB")
    tool.ask(opcode, database.db_id)


def _check_detachable(tool: Tool) -> None:
    if tool.status(Control.GET_RECMODE) == RecoveryMode.ACTIVE:
        raise CommandFailed(1, "Database cannot be detached when recovery is active")
    for node in tool.nodes:
        if node.pnn not in connected(tool.nodes):
            continue
        if node.flags & NodeFlag.INACTIVE:
            raise CommandFailed(
                1, f"Database cannot be detached on inactive (stopped or banned) node {node.pnn}"
            )
        with tool.on_error(f"Unable to get tunable AllowClientDBAttach from node {node.pnn}"):
            allowed = tool.ask(Control.GET_TUNABLE, "AllowClientDBAttach", pnn=node.pnn)
        if allowed == 1:
            raise CommandFailed(
                1,
                f"Database access is still active on node {node.pnn}. "
                "Set AllowclientDBAttach=0 on all nodes.",
            )
