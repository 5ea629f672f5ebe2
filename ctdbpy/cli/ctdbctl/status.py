# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl status`: the cluster at a glance, from what this node's daemon knows.

It does not wait for other nodes. For an unresponsive node it shows the last known state, since when, and why.
"""

from __future__ import annotations

from typing import Any

import click

from ctdbpy.admin.commands import cluster
from ctdbpy.admin.commands.answers import record_of
from ctdbpy.admin.health.verdict import Cause, Level
from ctdbpy.admin.qualify.drift import with_qualification
from ctdbpy.cli.ctdbctl.framework import tables
from ctdbpy.cli.ctdbctl.framework.commands import Answer, Command, watches
from ctdbpy.cli.ctdbctl.framework.session import Session, paint, terminal_width
from ctdbpy.cli.ctdbctl.framework.verdicts import findings_text
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import RunState
from ctdbpy.wire.link_security import PLAIN


@click.command(cls=Command)
@click.option(
    "--check",
    is_flag=True,
    help="For monitoring: print only the verdict, and exit with 0 (OK), 1 (WARNING) or 2 (ERROR).",
)
@watches
@click.pass_obj
def status(session: Session, check: bool) -> int:
    """Show whether the cluster serves, what has to be repaired, and the states of the nodes."""
    if not check:
        found = session.run(cluster.status)
        # The API has added the last run of `qualify` that its own node knows.
        session.show(record_of(found if session.api else with_qualification(found)), _text)
        return 0
    try:
        verdict = session.run(cluster.judge)
    except ClientError as error:
        repair = "start ctdbpyd on this node"
        finding = cluster.Finding(Level.ERROR.name, Cause.NO_SERVICE.value, str(error), repair)
        verdict = cluster.Verdict(Level.ERROR.name, f"{Level.ERROR.name}: {error}", (finding,))
    session.show({"verdict": record_of(verdict)}, _verdict_text)
    return int(Level[verdict.level])


def _verdict_text(answer: Answer) -> str:
    verdict = answer["verdict"]
    return findings_text(verdict["findings"]) or f"{verdict['text']}\n"


def _reason(row: dict[str, Any]) -> str | None:
    seconds, reason = row["taken_back_s"], row["reason"]
    return reason if seconds is None else f"taken back in {seconds} s; {reason}"


def nodes_text(rows: list[dict[str, Any]]) -> str:
    """Nodes as a table."""
    has_sites = any(row["site"] for row in rows)
    has_links = any(row["link"] not in (None, PLAIN) for row in rows)
    shown = [
        {
            "node": f"{row['pnn']}{'*' if row['this_node'] else ''}",
            **({"name": row["name"]} if "name" in row else {}),
            "address": row["address"],
            **({"site": row["site"]} if has_sites else {}),
            "state": row["state"],
            "role": "leader" if row["is_leader"] else None,
            **({"link": row["link"]} if has_links else {}),
            "since": None if row["seconds"] is None else f"{tables.span(row['seconds'])} ago",
            "reason": _reason(row),
        }
        for row in rows
    ]
    return tables.table_text(shown, terminal_width(), paint)


def _text(answer: Answer) -> str:
    facts = {
        "leader": "none is known" if answer["leader"] is None else f"node {answer['leader']}",
        "recovery_mode": answer["recovery_mode"],
        "generation": "invalid" if answer["generation"] is None else answer["generation"],
        "lmasters": answer["lmasters"],
    }
    if answer["quorum"] is not None:
        facts["quorum"] = answer["quorum"]["needed"]
        if answer["quorum"]["waits"]:
            facts["quorum_waits"] = answer["quorum"]["waits"]
    if answer["run_state"] != RunState.RUNNING.name:
        facts = {"run_state": answer["run_state"], **facts}
    nodes = f"{nodes_text(answer['nodes'])}* this node\n"
    notes = "".join(f"\n{note}\n" for note in answer["notes"])
    return f"{_verdict_text(answer)}\n{nodes}\n{tables.facts_text(facts, paint)}{notes}"
