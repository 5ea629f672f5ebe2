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
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.wire.records import db_id_of

db = group(
    "Databases, their records, backups and modes.",
    "ctdbpy.cli.ctdbctl.db.records",
    "ctdbpy.cli.ctdbctl.db.files",
    "ctdbpy.cli.ctdbctl.db.copies",
)


@db.command("list")
@node_option
@prints_result
def list_(session: Session, node: int | None) -> commands.DatabaseList:
    """Show the databases a node has attached."""
    return session.run(commands.list_, node=node)


@db.command("status")
@database_argument
@node_option
@prints_result
def status(session: Session, database: str, node: int | None) -> commands.DatabaseState:
    """Show kind, modes, health and file of a database."""
    return session.run(commands.status, database=database, node=node)


@db.command("seqnum")
@database_argument
@node_option
@prints_result
def seqnum(session: Session, database: str, node: int | None) -> commands.SequenceNumber:
    """Show how often a persistent or replicated database has been changed."""
    return session.run(commands.seqnum, database=database, node=node)


@db.command("statistics")
@database_argument
@node_option
@prints_result
def statistics(session: Session, database: str, node: int | None) -> Answer:
    """Show a node's counters for a database, and its hot records."""
    from ctdbpy.cli.ctdbctl.node.counters import flatten_counters

    found = session.run(commands.statistics, database=database, node=node)
    return {
        **flatten_counters(found),
        "hot_records": [{"hops": each.hops, "key": each.key} for each in found.hot_records],
    }


@db.command("hot")
@database_argument
@node_option
@prints_result
def hot(session: Session, database: str, node: int | None) -> Answer:
    """Show the records of a database that migrate most often."""
    found = session.run(commands.hot, database=database, node=node).hot_records
    return {"hot_records": [{"hops": each.hops, "key": each.key} for each in found]}


# -- changes ----------------------------------------------------------------------------------------


@db.command("attach")
@click.argument("name")
@click.argument("kind", type=click.Choice(tuple(commands.KINDS)), default="volatile")
@click.pass_obj
def attach(session: Session, name: str, kind: str) -> None:
    """Attach a database on every node, creating it if necessary."""
    done = session.run(commands.attach, database=name, kind=kind).done
    session.done(done, name=name, id=f"0x{db_id_of(name):08x}")


@db.command("detach")
@click.argument("names", nargs=-1, required=True, metavar="DB...")
@yes_option
@click.pass_obj
def detach(session: Session, names: tuple[str, ...]) -> None:
    """Detach volatile databases on every node. Before that, set AllowClientDBAttach to 0 on all nodes."""
    session.confirm(f"all records of {', '.join(names)} are lost")
    for name in names:
        session.run(commands.detach, database=name)
    session.done(f"{', '.join(names)} detached")


@db.command("mode")
@database_argument
@click.argument("mode", type=click.Choice(commands.MODES))
@node_option
@click.pass_obj
def mode(session: Session, database: str, mode: str, node: int | None) -> None:
    """Allow read-only copies of the records of a volatile database, or have nodes keep hot records longer.

    A mode stays until the database is detached, or the cluster is shut down.
    """
    session.done(session.run(commands.mode, database=database, mode=mode, node=node).done)


@db.command("wipe")
@database_argument
@yes_option
@click.pass_obj
def wipe(session: Session, database: str) -> None:
    """Remove all records of a database, on every node."""
    session.confirm(f"all records of '{database}' are lost on every node")
    session.done(session.run(commands.wipe, database=database).done)


@db.command("freeze")
@database_argument
@node_option
@yes_option
@click.pass_obj
def freeze(session: Session, database: str, node: int | None) -> None:
    """Freeze a node's copy of a database: clients wait until `thaw` or a recovery."""
    session.confirm(f"clients that use '{database}' wait until it is thawed")
    session.done(session.run(commands.freeze, database=database, node=node).done)


@db.command("thaw")
@database_argument
@node_option
@click.pass_obj
def thaw(session: Session, database: str, node: int | None) -> None:
    """Let clients use a node's copy of a database again."""
    session.done(session.run(commands.thaw, database=database, node=node).done)


@db.command("vacuum")
@database_argument
@click.option("--full", is_flag=True, help="Scan all records, not only those queued for deletion.")
@node_option
@click.pass_obj
def vacuum(session: Session, database: str, full: bool, node: int | None) -> None:
    """Remove the deleted records of a volatile database now, without waiting for the next regular run."""
    session.done(session.run(commands.vacuum, database=database, full=full, node=node).done)
