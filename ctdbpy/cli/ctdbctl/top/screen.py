# SPDX-License-Identifier: GPL-3.0-or-later
"""Renders the screen of `ctdbctl top` from snapshots. It uses no clock, terminal or daemon."""

from __future__ import annotations

import errno
from collections.abc import Sequence
from datetime import UTC, datetime
from itertools import pairwise
from typing import Any, Final

import click

from ctdbpy.cli.ctdbctl.framework.tables import (
    Colourizer,
    file_label,
    format_duration,
    format_table,
    no_colour,
    rate_columns,
)

#: The help line at the bottom, on a terminal.
KEY_HELP: Final = "q ends   space stops and starts   0-9 one node   a all nodes"

_BAD: Final = "red"
_GOOD: Final = "green"
_BARS: Final = "▁▂▃▄▅▆▇█"
_BARS_MAX: Final = 30
#: At most this many addresses of a node are listed. Addresses that no node serves are always listed.
_ADDRESSES_MAX: Final = 8
_HOT_RECORDS_MAX: Final = 4
#: Columns that the table of nodes drops if the terminal is too narrow, in this order.
_OPTIONAL_COLUMNS: Final = (
    "locks",
    "pending",
    "packets/s",
    "since",
    "recoveries",
    "smb clients",
    "address",
    "calls, moves",
)
_RESULTS: Final = {0: "OK", -errno.ENOEXEC: "disabled", -errno.ETIMEDOUT: "hung"}

Snapshot = dict[str, Any]


def render(
    snapshots: Sequence[Snapshot], width: int, *, colour: bool = False, only: int | None = None
) -> str:
    """Render the newest snapshot, with rates computed from the earlier ones.

    only: the number of the one node to show.
    """
    now = snapshots[-1]
    colourize = _colourize if colour else no_colour
    rows = [row for row in now["nodes"] if only in (None, row["pnn"])]
    events = [event for event in now["events"] if only in (None, event["pnn"])]
    parts = [
        _format_header(now, width, colourize),
        _format_addresses(now, rows, width, colourize),
        _format_traffic(now.get("traffic") or {}, rows, width),
        _format_nodes([_node_row(snapshots, row) for row in rows], width, colourize),
        _format_hot_records(snapshots, width) or "no records are hot\n",
        format_table([_script_row(row) for row in now["scripts"]], width, colourize),
        "".join(f"{_truncate(_format_event(event), width)}\n" for event in events),
    ]
    return "\n".join(part for part in parts if part)


def _truncate(text: str, width: int) -> str:
    return text if len(text) <= width else f"{text[: width - 1]}…"


def _node_label(row: Snapshot) -> str:
    return f"node {row['pnn']}" + (f" ({row['name']})" if row.get("name") else "")


def _format_header(now: Snapshot, width: int, colourize: Colourizer) -> str:
    clock = datetime.fromtimestamp(now["wall_s"], UTC).astimezone().strftime("%H:%M:%S")
    leader = next((_node_label(row) for row in now["nodes"] if row["pnn"] == now["leader"]), "")
    leads = f"{leader} leads" if leader else "no node leads"
    healthy = sum(row["state"] == "OK" for row in now["nodes"])
    mode = now["recovery_mode"].lower()
    lines = [
        _truncate(f"{clock}  {leads}, {mode}, {healthy} of {len(now['nodes'])} nodes are healthy", width)
    ]
    verdict = now.get("verdict")
    if verdict is not None and verdict["level"] != "OK":
        lines.append(colourize("bad", _truncate(verdict["text"], width)))
    return "".join(f"{line}\n" for line in lines)


def _format_addresses(now: Snapshot, rows: Sequence[Snapshot], width: int, colourize: Colourizer) -> str:
    """The addresses that each node serves. Addresses that no node serves come first."""
    lines = [
        colourize("bad", _truncate(f"{address}  no node!", width))
        for address in now.get("unserved_addresses", ())
    ]
    for row in rows:
        served = row["addresses"]
        if served:
            more = f" and {len(served) - _ADDRESSES_MAX} more" if len(served) > _ADDRESSES_MAX else ""
            lines.append(
                _truncate(f"{_node_label(row)} serves {', '.join(served[:_ADDRESSES_MAX])}{more}", width)
            )
    return "".join(f"{line}\n" for line in lines)


def _format_traffic(traffic: Snapshot, rows: Sequence[Snapshot], width: int) -> str:
    """The busiest clients, and the sum of each node."""
    names = {row["pnn"]: row.get("name") or row["pnn"] for row in rows}
    sums = [{**each, "client": f"all {each['connections']}"} for each in traffic.get("nodes", ())]
    table = [
        {name: each.get(name) for name in ("client", "protocol", "user")}
        | {"node": names[each["node"]]}
        | rate_columns(each)
        for each in (*traffic.get("clients", ()), *sums)
        if each["node"] in names
    ]
    return format_table(table, width)


def _format_nodes(rows: list[Snapshot], width: int, colourize: Colourizer) -> str:
    """The table of nodes. If the terminal is too narrow, the least important columns are left out."""
    dropped: set[str] = set()
    for column in ("", *_OPTIONAL_COLUMNS):
        dropped.add(column)
        kept = [{name: value for name, value in row.items() if name not in dropped} for row in rows]
        if all(len(line) <= width for line in format_table(kept).splitlines()):
            break
    return format_table(kept, width, colourize)


def _node_row(snapshots: Sequence[Snapshot], row: Snapshot) -> Snapshot:
    counters = row["counters"] or {}
    before = snapshots[-2] if len(snapshots) > 1 else None
    now = snapshots[-1]
    return {
        "node": f"{row['pnn']}{'*' if row['this_node'] else ''}",
        **({"name": row["name"]} if "name" in row else {}),
        "address": row["address"],
        "state": row["state"],
        "since": None if row["seconds"] is None else format_duration(row["seconds"]),
        "ips": len(row["addresses"]),
        "smb clients": counters.get("smb_clients"),
        "calls/s": _rate(before, now, row["pnn"], "total_calls"),
        "migr/s": _rate(before, now, row["pnn"], "migrations"),
        "calls, moves": _sparkline(snapshots, row["pnn"]),
        "packets/s": _rate(before, now, row["pnn"], "node_packets_recv"),
        "pending": counters.get("pending_calls"),
        "locks": counters.get("waiting_locks"),
        "recoveries": counters.get("num_recoveries"),
    }


def _sparkline(snapshots: Sequence[Snapshot], pnn: int) -> str:
    """Calls and migrations per second as bars, the newest on the right. The highest rate is a full bar."""
    rates = [
        sum(_rate(before, now, pnn, counter) or 0 for counter in ("total_calls", "migrations"))
        for before, now in pairwise(snapshots)
    ][-_BARS_MAX:]
    highest = max(rates, default=0)
    return "".join(_BARS[rate * (len(_BARS) - 1) // highest] if highest else _BARS[0] for rate in rates)


def _rate(before: Snapshot | None, now: Snapshot, pnn: int, counter: str) -> int | None:
    """How much a counter grew per second since `before`.

    None if one of the two values is not known, or if the counter was reset.
    """
    later = _counters(now, pnn)
    earlier = None if before is None else _counters(before, pnn)
    if before is None or later is None or earlier is None:
        return None
    seconds = now["monotonic_s"] - before["monotonic_s"]
    delta: int = later[counter] - earlier[counter]
    return int(delta / seconds + 0.5) if seconds > 0 and delta >= 0 else None


def _counters(snapshot: Snapshot, pnn: int) -> Snapshot | None:
    return next((each["counters"] for each in snapshot["nodes"] if each["pnn"] == pnn), None)


def _format_hot_records(snapshots: Sequence[Snapshot], width: int) -> str:
    """The records that have migrated since the snapshot before. The daemon's own list never expires."""
    if len(snapshots) < 2:
        return "measuring hot records\n"
    before = {(row["database"], row["key"]): row["rsn"] for row in snapshots[-2]["hot_records"]}
    # A file that is opened and closed all the time has a name only in some snapshots.
    paths = {row["key"]: row["path"] for each in snapshots for row in each["hot_records"] if row["path"]}
    rows = [
        {
            "database": row["database"],
            "peak migr/s": row["hops"],
            "hot record": file_label({**row, "path": paths.get(row["key"])}) or row["key"],
        }
        for row in snapshots[-1]["hot_records"]
        if row["rsn"] and row["rsn"] != before.get((row["database"], row["key"]))
    ][:_HOT_RECORDS_MAX]
    # Cut a long path at its start, so that the file's name stays.
    excess = max(map(len, format_table(rows).splitlines()), default=0) - width
    room = max(10, max((len(row["hot record"]) for row in rows), default=0) - excess)
    for row in rows:
        if len(row["hot record"]) > room:
            row["hot record"] = f"…{row['hot record'][1 - room :]}"
    return format_table(rows, width)


def _script_row(row: Snapshot) -> Snapshot:
    state = _RESULTS.get(row["result"], f"failed ({row['result']})")
    output = " ".join(row.get("output", "").split())
    return {"script": row["script"], "state": state, "seconds": round(row["seconds"], 3), "said": output}


def _format_event(event: Snapshot) -> str:
    clock = datetime.fromtimestamp(event["wall_s"], UTC).astimezone().strftime("%H:%M:%S")
    state = f"{event['state']}: " if event["kind"] == "flags" else ""
    return f"{clock} {_node_label(event)} {event['kind']}: {state}{event['text']}"


def _colourize(column: str, text: str) -> str:
    if column == "bad":
        return click.style(text, fg=_BAD, bold=True)
    if column != "state":
        return text
    return click.style(text, fg=_GOOD if text in ("OK", "disabled") else _BAD)
