# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl usage`: the throughput, the clients and the space over time."""

from __future__ import annotations

from ctdbpy.admin.commands import usage as commands
from ctdbpy.cli.ctdbctl.framework.commands import Answer, Group
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.cli.ctdbctl.framework.tables import format_local_time, format_size, format_table, rate_columns


def _show(session: Session, result: commands.UsageHistory) -> None:
    session.show(result, _format_history)
    for warning in result.warnings:
        print_note(session.format_message(f"warning: {warning}"))


def _format_history(answer: Answer) -> str:
    rows = [
        {
            "until": format_local_time(each["at"]).rpartition(":")[0],
            **rate_columns(each),
            "clients": each["clients"],
            "used": format_size(each["used_bytes"]),
            "size": format_size(each["size_bytes"]),
        }
        for each in answer["samples"]
    ]
    return format_table(rows) or "no samples yet; a node that serves files takes one each minute\n"


usage = derive(Group(), commands.history, "usage", show=_show)
