# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl status`: the cluster at a glance, from what this node's daemon knows.

For an unresponsive node it shows the last known state, since when, and why.
"""

from __future__ import annotations

from typing import Any, Final

import click

from ctdbpy.admin.commands import cluster
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.admin.qualify.drift import with_qualification
from ctdbpy.cli.ctdbctl.framework import tables
from ctdbpy.cli.ctdbctl.framework.commands import Answer, CtlCommand, watch_option
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session, colourize, terminal_width
from ctdbpy.cli.ctdbctl.framework.tables import format_findings
from ctdbpy.conditions import codes
from ctdbpy.diagnosis.checks.findings import Cause, Level, finding
from ctdbpy.diagnosis.health.verdict import HealthVerdict
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import RunState
from ctdbpy.wire.link_security import PLAIN

#: For each node or protocol. `ctdbctl ip list` and `ctdbctl clients` show all.
_ADDRESSES_SHOWN: Final = 4
#: Of all protocols together, so that the verdict stays on the screen.
_SHARES_SHOWN: Final = 8


@click.command(cls=CtlCommand)
@supports_api
@click.option(
    "--check",
    is_flag=True,
    help="Print only the verdict, and exit with 0 (OK), 1 (WARNING, or a node is drained) or 2 (ERROR).",
)
@click.option(
    "--allow-maintenance",
    is_flag=True,
    help="For monitoring: as --check, but exit with 0 if nodes are only drained.",
)
@watch_option
@click.pass_obj
def status(session: Session, check: bool, allow_maintenance: bool) -> int:
    """Show whether the cluster serves, what has to be repaired, its shares, its clients and its nodes."""
    if not (check or allow_maintenance):
        _show_status(session)
        return 0
    try:
        verdict = session.run(cluster.judge)
    except ClientError as error:
        code = codes.API_UNREACHABLE if session.api else codes.DAEMON_UNREACHABLE
        verdict = cluster.verdict_of(HealthVerdict((finding(code(error=error)),), ""))
    session.show({"verdict": to_json_data(verdict)}, _format_verdict)
    # Scripts wait for the exit code 0 before they take out the next node.
    is_drained = not allow_maintenance and any(each.cause == Cause.MAINTENANCE for each in verdict.findings)
    return int(max(Level[verdict.level], Level.WARNING if is_drained else Level.OK))


def _show_status(session: Session) -> None:
    result = session.run(cluster.status)
    # The API has added the last run of `qualify` that its own node knows.
    answer = to_json_data(result if session.api else with_qualification(result))
    # Programs poll the JSON of a cluster, which must not start a process on each node.
    if len(result.nodes) == 1 or not (session.as_json or session.only):
        answer = {**answer, "overview": _read_overview(session, result)}
    session.show(answer, _format_status)


def _read_overview(session: Session, status: cluster.ClusterStatus) -> Answer:
    from ctdbpy.admin.commands import summary  # `--check` and the JSON of a cluster do without its imports.

    peers = [each for each in status.nodes if not each.this_node]
    if not status.verdict.is_cut_off:
        # The nodes that serve have taken over the clients of the lost ones.
        peers = [each for each in peers if "DISCONNECTED" not in each.state]
    try:
        found = session.run(summary.overview, nodes=tuple(each.node for each in peers))
    except ClientError as error:  # The API may be that of an older release.
        found = summary.Overview(error=str(error))
    answer: Answer = to_json_data(found)
    return answer


def _format_verdict(answer: Answer) -> str:
    verdict = answer["verdict"]
    summary = f"{verdict['text']}\n" if verdict["level"] == Level.OK.name else ""
    return summary + format_findings(verdict["findings"])


def _reason(row: dict[str, Any]) -> str | None:
    seconds, reason = row["taken_back_s"], row.get("maintenance") or row["reason"]
    return reason if seconds is None else f"taken back in {seconds} s; {reason}"


def format_nodes(rows: list[dict[str, Any]]) -> str:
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
            "since": None if row["seconds"] is None else f"{tables.format_duration(row['seconds'])} ago",
            "reason": _reason(row),
        }
        for row in rows
    ]
    return tables.format_table(shown, terminal_width(), colourize)


def _format_addresses(answer: Answer) -> str:
    """Which node serves which public addresses. A node that is cut off does not know that."""
    served = {f"node {row['pnn']}": row["addresses"] for row in answer["nodes"]}
    served["no node"] = answer["unserved_addresses"]
    total, unserved = sum(map(len, served.values())), len(answer["unserved_addresses"])
    if not total:
        return ""
    if answer["verdict"]["is_cut_off"]:
        return "\nthis node cannot tell which public addresses are served\n"
    lines = f"\npublic addresses: {_count_served(answer, total, unserved)}\n"
    for holder, addresses in served.items():
        if addresses:
            lines += f"{holder} has {_format_some(addresses)}\n"
    return lines


def _count_served(answer: Answer, total: int, unserved: int) -> str:
    """A node keeps its addresses if no other node is better, also while its clients cannot work."""
    doubtful = sum(len(row["addresses"]) for row in answer["nodes"] if row["service"] in ("ERROR", "UNKNOWN"))
    counts = {"not served": unserved, "on a node with an error": doubtful}
    return ", ".join(f"{n} of {total} {what}" for what, n in counts.items() if n) or "all are served"


def _format_some(addresses: list[str]) -> str:
    more = f" and {len(addresses) - _ADDRESSES_SHOWN} more" if addresses[_ADDRESSES_SHOWN:] else ""
    return ", ".join(addresses[:_ADDRESSES_SHOWN]) + more


def _format_shares(overview: Answer) -> str:
    if overview["error"]:
        return f"shares and clients are unknown: {overview['error']}\n"
    if not overview["shares"]:
        return "no share is known yet; see 'ctdbctl share --help'\n"
    shown = _first_shares(overview["shares"])
    rows = [
        {
            "share": each["share"],
            "protocol": each["protocol"],
            "path": each["path"],
            "size": tables.format_size(each["size_bytes"]),
            "free": tables.format_size(each["free_bytes"]),
        }
        for each in shown
    ]
    text = tables.format_table(rows, terminal_width())
    if more := overview["share_count"] - len(rows):
        text += f"and {more} more; see 'ctdbctl share list', 'export list' and 'lun list'\n"
    for each in shown:
        if each["error"]:
            text += f"{each['share']}: cannot reach its directory: {each['error']}\n"
    return text


def _first_shares(shares: list[Answer]) -> list[Answer]:
    """Each protocol gets its part of the rows."""
    by_protocol: dict[str, list[Answer]] = {}
    for each in shares:
        by_protocol.setdefault(each["protocol"], []).append(each)
    rows = list(by_protocol.values())
    while sum(map(len, rows)) > _SHARES_SHOWN:
        max(rows, key=len).pop()
    return [each for of_protocol in rows for each in of_protocol]


def _format_clients(overview: Answer) -> str:
    fields = {}
    for each in overview["clients"]:
        hosts = each["addresses"]
        fields[f"{each['protocol']} clients"] = f"{len(hosts)} ({_format_some(hosts)})" if hosts else "none"
    text = tables.format_fields(fields)
    if fields and (silent := overview["silent_nodes"]):
        text += f"not counted: the clients of {_format_some([f'node {pnn}' for pnn in silent])}\n"
    return text


def _cluster_fields(answer: Answer) -> dict[str, Any]:
    """The table of nodes has the leader, and the verdict names a recovery."""
    fields = {}
    if answer["leader"] is None:
        fields["leader"] = "none is known"
    if answer["quorum"] is not None:
        fields["quorum"] = answer["quorum"]["needed"]
        if answer["quorum"]["waits"]:
            fields["quorum_waits"] = answer["quorum"]["waits"]
        if arbiter := answer["quorum"].get("arbiter"):
            holder = "" if arbiter["voted_for"] is None else f" for node {arbiter['voted_for']}"
            release = f" (release {arbiter['release']})" if arbiter["release"] else ""
            fields["arbiter"] = f"{arbiter['state'].replace('-', ' ')}{holder}{release}"
    if answer["run_state"] != RunState.RUNNING.name:
        fields = {"run_state": answer["run_state"], **fields}
    return fields


def _format_status(answer: Answer) -> str:
    parts = [_format_verdict(answer), _format_shares(answer["overview"]), _format_clients(answer["overview"])]
    fields = _cluster_fields(answer)
    if len(answer["nodes"]) == 1:
        # These exist only while something is amiss.
        fields = {name: fields[name] for name in ("run_state", "quorum_waits") if name in fields}
    rows = answer["nodes"]
    if answer["verdict"]["is_cut_off"]:
        # No flag shows that a node is suspended.
        rows = [
            row | {"state": "SUSPENDED"}
            if row["this_node"] and row["state"] in ("OK", "PARTIALLYONLINE")
            else row
            for row in rows
        ]
    nodes = f"{format_nodes(rows)}* this node\n"
    nodes += _format_addresses(answer)
    parts += [nodes, tables.format_fields(fields, colourize)]
    parts += [f"{note}\n" for note in answer["notes"]]
    return "\n".join(filter(None, parts))
