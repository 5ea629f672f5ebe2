# SPDX-License-Identifier: GPL-3.0-or-later
"""Renders the screen of `ctdbctl top` from snapshots. It uses no clock, terminal or daemon."""

from __future__ import annotations

import errno
from collections.abc import Sequence
from datetime import UTC, datetime
from itertools import pairwise
from typing import Any, Final

import click

from ctdbpy.cli.ctdbctl.framework.tables import Paint, plain, span, table_text

#: The help line at the bottom, on a terminal.
KEYS: Final = "q ends   space stops and starts   0-9 one node   a all nodes"

_BAD: Final = "red"
_GOOD: Final = "green"
_BARS: Final = "▁▂▃▄▅▆▇█"
_BARS_MAX: Final = 30
#: At most this many addresses of a node are listed. Addresses that no node serves are always listed.
_ADDRESSES_MAX: Final = 8
#: Columns that the table of nodes drops if the terminal is too narrow, in this order.
_LESS: Final = ("locks", "pending", "packets/s", "since", "recoveries", "clients", "address", "calls, moves")
_RESULTS: Final = {0: "OK", -errno.ENOEXEC: "disabled", -errno.ETIMEDOUT: "hung"}

Snapshot = dict[str, Any]


def page(looks: Sequence[Snapshot], width: int, *, colour: bool = False, only: int | None = None) -> str:
    """Render the newest snapshot, with rates computed from the earlier ones.

    only: the number of the one node to show.
    """
    now = looks[-1]
    paint = _paint if colour else plain
    rows = [row for row in now["nodes"] if only in (None, row["pnn"])]
    events = [event for event in now["events"] if only in (None, event["pnn"])]
    parts = [
        _head(now, width, paint),
        _addresses(now, rows, width, paint),
        _nodes_text([_node(looks, row) for row in rows], width, paint),
        table_text(now["hot_records"], width) or "no records are hot\n",
        table_text([_script(row) for row in now["scripts"]], width, paint),
        "".join(f"{_cut(_event(event), width)}\n" for event in events),
    ]
    return "\n".join(part for part in parts if part)


def _cut(text: str, width: int) -> str:
    return text if len(text) <= width else f"{text[: width - 1]}…"


def _title(row: Snapshot) -> str:
    return f"node {row['pnn']}" + (f" ({row['name']})" if row.get("name") else "")


def _head(now: Snapshot, width: int, paint: Paint) -> str:
    clock = datetime.fromtimestamp(now["wall_s"], UTC).astimezone().strftime("%H:%M:%S")
    leader = next((_title(row) for row in now["nodes"] if row["pnn"] == now["leader"]), "")
    leads = f"{leader} leads" if leader else "no node leads"
    well = sum(row["state"] == "OK" for row in now["nodes"])
    mode = now["recovery_mode"].lower()
    lines = [_cut(f"{clock}  {leads}, {mode}, {well} of {len(now['nodes'])} nodes are healthy", width)]
    verdict = now.get("verdict")
    if verdict is not None and verdict["level"] != "OK":
        lines.append(paint("bad", _cut(verdict["text"], width)))
    return "".join(f"{line}\n" for line in lines)


def _addresses(now: Snapshot, rows: Sequence[Snapshot], width: int, paint: Paint) -> str:
    """The addresses that each node serves. Addresses that no node serves come first."""
    lines = [
        paint("bad", _cut(f"{address}  no node!", width)) for address in now.get("unserved_addresses", ())
    ]
    for row in rows:
        served = row["addresses"]
        if served:
            more = f" and {len(served) - _ADDRESSES_MAX} more" if len(served) > _ADDRESSES_MAX else ""
            lines.append(_cut(f"{_title(row)} serves {', '.join(served[:_ADDRESSES_MAX])}{more}", width))
    return "".join(f"{line}\n" for line in lines)


def _nodes_text(rows: list[Snapshot], width: int, paint: Paint) -> str:
    """The table of nodes. If the terminal is too narrow, the least important columns are left out."""
    dropped: set[str] = set()
    for column in ("", *_LESS):
        dropped.add(column)
        kept = [{name: value for name, value in row.items() if name not in dropped} for row in rows]
        if all(len(line) <= width for line in table_text(kept).splitlines()):
            break
    return table_text(kept, width, paint)


def _node(looks: Sequence[Snapshot], row: Snapshot) -> Snapshot:
    counters = row["counters"] or {}
    before = looks[-2] if len(looks) > 1 else None
    now = looks[-1]
    return {
        "node": f"{row['pnn']}{'*' if row['this_node'] else ''}",
        **({"name": row["name"]} if "name" in row else {}),
        "address": row["address"],
        "state": row["state"],
        "since": None if row["seconds"] is None else span(row["seconds"]),
        "ips": len(row["addresses"]),
        "clients": counters.get("clients"),
        "calls/s": _speed(before, now, row["pnn"], "total_calls"),
        "migr/s": _speed(before, now, row["pnn"], "migrations"),
        "calls, moves": _movement(looks, row["pnn"]),
        "packets/s": _speed(before, now, row["pnn"], "node_packets_recv"),
        "pending": counters.get("pending_calls"),
        "locks": counters.get("waiting_locks"),
        "recoveries": counters.get("num_recoveries"),
    }


def _movement(looks: Sequence[Snapshot], pnn: int) -> str:
    """Calls and migrations per second as bars, the newest on the right. The highest rate is a full bar."""
    speeds = [
        sum(_speed(before, now, pnn, counter) or 0 for counter in ("total_calls", "migrations"))
        for before, now in pairwise(looks)
    ][-_BARS_MAX:]
    highest = max(speeds, default=0)
    return "".join(_BARS[speed * (len(_BARS) - 1) // highest] if highest else _BARS[0] for speed in speeds)


def _speed(before: Snapshot | None, now: Snapshot, pnn: int, counter: str) -> int | None:
    """How much a counter grew per second since `before`.

    None if one of the two values is not known, or if the counter was reset.
    """
    later = _counters(now, pnn)
    earlier = None if before is None else _counters(before, pnn)
    if before is None or later is None or earlier is None:
        return None
    seconds = now["monotonic_s"] - before["monotonic_s"]
    counted: int = later[counter] - earlier[counter]
    return int(counted / seconds + 0.5) if seconds > 0 and counted >= 0 else None


def _counters(look: Snapshot, pnn: int) -> Snapshot | None:
    return next((each["counters"] for each in look["nodes"] if each["pnn"] == pnn), None)


def _script(row: Snapshot) -> Snapshot:
    state = _RESULTS.get(row["result"], f"failed ({row['result']})")
    said = " ".join(row.get("output", "").split())
    return {"script": row["script"], "state": state, "seconds": round(row["seconds"], 3), "said": said}


def _event(event: Snapshot) -> str:
    clock = datetime.fromtimestamp(event["wall_s"], UTC).astimezone().strftime("%H:%M:%S")
    state = f"{event['state']}: " if event["kind"] == "flags" else ""
    return f"{clock} {_title(event)} {event['kind']}: {state}{event['text']}"


def _paint(column: str, text: str) -> str:
    if column == "bad":
        return click.style(text, fg=_BAD, bold=True)
    if column != "state":
        return text
    return click.style(text, fg=_GOOD if text in ("OK", "disabled") else _BAD)
