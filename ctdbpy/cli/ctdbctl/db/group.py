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
from ctdbpy.cli.ctdbctl.node.counters import flatten_counters
from ctdbpy.wire.records import db_id_of

db = group(
    "Databases, their records, backups and modes.",
    "ctdbpy.cli.ctdbctl.db.records",
    "ctdbpy.cli.ctdbctl.db.files",
    "ctdbpy.cli.ctdbctl.db.copies",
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
        "hot_records": [{"hops": each.hops, "key": each.key} for each in found.hot_records],
    }


@db.command("hot")
@supports_api
@database_argument
@node_option
@prints_result
def hot(session: Session, database: str, node: int | None) -> Answer:
    """Show the records of a database that migrate most often."""
    found = session.run(commands.hot, database=database, node=node).hot_records
    return {"hot_records": [{"hops": each.hops, "key": each.key} for each in found]}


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
