# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl db`: commands about whole databases. DB is a name, or a number that begins with 0x."""

from __future__ import annotations

import click

from ctdbpy.admin.commands import databases as commands
from ctdbpy.cli.ctdbctl.framework.commands import (
    Answer,
    database_argument,
    group,
    node_option,
    prints_result,
    yes_option,
)
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.framework.tables import file_label, format_table
from ctdbpy.cli.ctdbctl.node.counters import flatten_counters
from ctdbpy.wire.records import db_id_of

db = group(
    "Databases, their records, backups and modes.",
    "ctdbpy.cli.ctdbctl.db.records",
    "ctdbpy.cli.ctdbctl.db.files",
    "ctdbpy.cli.ctdbctl.db.copies",
    sections={
        "Show": ("list", "status", "hot", "statistics"),
        "Records": ("cat", "keys", "get", "put", "delete"),
        "Copies that differ": ("kept", "dismiss", "accept-stale"),
    },
    plumbing=(
        *("backup", "restore", "show-backup", "attach", "detach", "load", "push", "file-get", "file-put"),
        *("freeze", "thaw", "seqnum", "vacuum"),
    ),
)


@db.command("statistics")
@supports_api
@database_argument
@node_option
@prints_result
def statistics(session: Session, database: str, node: int | None) -> Answer:
    """Show a node's counters for a database, and its hot records."""
    found = session.run(commands.statistics, database=database, node=node)
    return {
        **flatten_counters(found),
        "hot_records": [
            {"hops": each.hops, "key": each.key, "path": each.path} for each in found.hot_records
        ],
    }


@db.command("hot")
@supports_api
@database_argument
@node_option
@click.pass_obj
def hot(session: Session, database: str, node: int | None) -> None:
    """Show the files or records that have migrated most often within one second."""
    found = session.run(commands.hot, database=database, node=node)
    session.show(found, _format_hot_records, verbatim=True)


def _format_hot_records(answer: Answer) -> str:
    rows = [
        {"hops": row["hops"], "key": row["key"], "file": file_label(row)} for row in answer["hot_records"]
    ]
    return format_table(rows) or "no records are hot\n"


@db.command("attach")
@supports_api
@click.argument("name")
@click.argument("kind", type=click.Choice(tuple(commands.KINDS)), default="volatile")
@click.pass_obj
def attach(session: Session, name: str, kind: str) -> None:
    """Attach a database on every node, creating it if necessary."""
    done = session.run(commands.attach, database=name, kind=kind).done
    session.done(done, name=name, id=f"0x{db_id_of(name):08x}")


@db.command("detach")
@supports_api
@click.argument("names", nargs=-1, required=True, metavar="DB...")
@yes_option
@click.pass_obj
def detach(session: Session, names: tuple[str, ...]) -> None:
    """Detach volatile databases on every node. Before that, set AllowClientDBAttach to 0 on all nodes."""
    session.confirm(f"all records of {', '.join(names)} are lost")
    for name in names:
        session.run(commands.detach, database=name)
    session.done(f"{', '.join(names)} detached")


def _show_done(session: Session, result: commands.Stored) -> None:
    session.done(result.done)


derive(db, commands.list_)
derive(db, commands.status)
derive(db, commands.seqnum)
derive(db, commands.mode, show=_show_done, overrides={"mode": {"type": click.Choice(commands.MODES)}})
derive(db, commands.wipe, show=_show_done)
derive(db, commands.freeze, show=_show_done)
derive(db, commands.thaw, show=_show_done)
derive(db, commands.vacuum, show=_show_done)
