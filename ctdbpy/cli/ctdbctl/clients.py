# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl clients`, `files` and `close`, and the texts of `why` for a file or a client."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import click

from ctdbpy.admin.commands import clients as commands
from ctdbpy.admin.commands.clients import ClientList, ClientReason, FileList, FileReason
from ctdbpy.cli.ctdbctl.framework.commands import Answer, CtlCommand, Group, yes_option
from ctdbpy.cli.ctdbctl.framework.derived import confirm, derive
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.cli.ctdbctl.framework.tables import format_local_time, format_table, rate_columns


@click.command(cls=CtlCommand)
@supports_api
@click.argument("path", metavar="[FILE]", required=False)
@click.option("--client", default="", metavar="ADDRESS", help="Only for this client.")
@click.option("--user", default="", metavar="USER", help="Only for this user.")
@click.option("--dry-run", is_flag=True, help="Only say what would end.")
@yes_option
@click.pass_obj
def close(session: Session, path: str | None, client: str, user: str, dry_run: bool) -> None:
    """Close a file that SMB clients have open, by force. Their unsaved changes are lost.

    FILE is its path on the nodes or on a client, or the end of that path. Without it, this frees all NFS
    locks of the dead client that --client names.
    """
    if path is None:
        if not client or user:
            raise click.UsageError("give a FILE, or only --client to free NFS locks")
        if dry_run:
            show(session, replace(session.run(commands.files, client=client), files=(), total=0))
        else:
            confirm(session, commands.free_locks, client=client)
            session.show_result(session.run(commands.free_locks, client=client))
        return
    plan = session.run(commands.plan_close, path=path, client=client, user=user)
    if dry_run:
        session.show(plan, lambda answer: f"{answer['question']}\n", verbatim=True)
        return
    session.confirm(plan.question)
    session.show_result(session.run(commands.close, path=plan.path, handles=plan.handles))


def show(session: Session, result: ClientList | FileList | FileReason | ClientReason) -> None:
    """Print connections, open files and explanations. Tables are not cut: a part of a name is of no use."""
    session.show(result, partial(_format_answer, session), verbatim=True)
    if session.as_json and not session.only:
        return
    shown = len(result.clients if isinstance(result, ClientList) else result.files)
    if shown < result.total:
        command = "clients" if isinstance(result, ClientList) else "files"
        print_note(f"{shown} of {result.total} are shown; 'ctdbctl {command}' has filters and --limit")
    for warning in () if isinstance(result, FileReason) else result.warnings:
        print_note(session.format_message(f"warning: {warning}"))


def format_connections(session: Session, connections: list[Answer]) -> str:
    """Connections as a table."""
    return _format_answer(session, {"clients": connections})


def _format_answer(session: Session, answer: Answer) -> str:
    def table(field: str, *columns: str) -> str:
        rows = [_with_labels(session, row) for row in answer.get(field, ())]
        return format_table([{column: row[column] for column in columns} for row in rows])

    parts = [
        table(
            "clients", "client", "protocol", "user", "shares", "node", "address", "since", "read/s", "write/s"
        ),
        table("nodes", "node", "connections", "read/s", "write/s"),
        table("files", "user", "client", "node", "access", "denies", "locks", "since", "path"),
        format_table([_nfs_row(session, each) for each in answer.get("nfs_clients", ())]),
        "".join(f"{line}\n" for line in answer.get("because", ())),
    ]
    nothing = "no clients found" if "clients" in answer else "no open files found"
    return "\n".join(filter(None, parts)) or f"{nothing}\n"


def _nfs_row(session: Session, row: Answer) -> Answer:
    return {
        "client": row["client"],
        "protocol": f"NFSv{row['version']}",
        "node": session.names.get(row["node"]) or row["node"],
        **{name: "unknown" if row[name] is None else row[name] for name in ("opens", "locks")},
        "files": row["files"] or ("" if row["opens"] == 0 else "unknown"),
    }


def _with_labels(session: Session, row: Answer) -> Answer:
    since = row.get("since_at") or row.get("opened_at")
    minute = since and format_local_time(since).rpartition(":")[0]
    return {
        **row,
        **rate_columns(row),
        "node": session.names.get(row["node"]) or row["node"],
        "since": minute,
        "address": f"{row['address']} (forwarded)" if row.get("is_forwarded") else row.get("address"),
    }


clients = derive(Group(), commands.list_, "clients", show=show)
files = derive(Group(), commands.files, positional=["path"], show=show)
