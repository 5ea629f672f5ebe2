# SPDX-License-Identifier: GPL-3.0-or-later
"""The exporter's page for people: the verdict, the nodes, their addresses, and what happened last."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from html import escape
from typing import Final

from ctdbpy.admin.health.verdict import Snapshot, evaluate
from ctdbpy.wire.constants import NodeFlag, flag_names
from ctdbpy.wire.names import with_node_names

_EVENTS_MAX: Final = 20
_HEAD: Final = """<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8"><meta http-equiv="refresh" content="5"><title>{title}</title>
<style>
body {{ font: 15px/1.5 sans-serif; margin: 2em auto; max-width: 70em; padding: 0 1em }}
th, td {{ text-align: left; padding: .2em 1.2em .2em 0; vertical-align: top }}
.OK {{ color: #17702b }} .WARNING {{ color: #9a5b00 }} .ERROR {{ color: #b00020 }}
</style></head><body>
"""


def status_page(sight: Snapshot, names: Mapping[int, str], now_s: float, qualified: str = "") -> str:
    """The page as HTML. The browser loads it again every five seconds.

    qualified: what the last run of `ctdbctl qualify` has found.
    """
    verdict = evaluate(sight)
    level = verdict.level.name
    told = [f'<h1 class="{level}">{_text(verdict.text, names)}</h1>']
    told += [
        f'<p class="{each.level.name}">{_text(each.text, names)}<br>{_text(each.repair, names)}</p>'
        for each in verdict.findings
    ]
    served: dict[int | None, list[str]] = {}
    for address, pnn in sight.addresses.items():
        served.setdefault(pnn, []).append(address)
    if lost := served.get(None):
        told.append(f'<p class="ERROR">Served by no node: {escape(", ".join(lost))}</p>')
    nodes = [
        (
            f"{node.pnn} {names.get(node.pnn, '')}",
            node.address.host,
            flag_names(NodeFlag(node.flags)),
            "leader" if node.pnn == sight.leader else "",
            ", ".join(served.get(node.pnn, ())),
        )
        for node in sight.nodes
    ]
    told.append(_table(("Node", "Address", "State", "Role", "Serves"), nodes))
    if qualified:
        told.append(f"<p>{escape(qualified)}</p>")
    events = [
        (_clock(each.wall_us / 1e6), str(each.pnn), each.kind, with_node_names(each.text, names))
        for each in reversed(sight.events[-_EVENTS_MAX:])
    ]
    told += ["<h2>Last events</h2>", _table(("Time", "Node", "What", "Why"), events)]
    told.append(f"<p>As node {sight.pnn} knows it, {_clock(now_s)}. <a href='/metrics'>Metrics</a></p>")
    return _HEAD.format(title=escape(f"{level}: cluster of {len(sight.nodes)} nodes")) + "\n".join(told)


def _text(text: str, names: Mapping[int, str]) -> str:
    return escape(with_node_names(text, names))


def _clock(time_s: float) -> str:
    return datetime.fromtimestamp(time_s, UTC).astimezone().strftime("%Y-%m-%d %H:%M:%S")


def _table(titles: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = ["".join(f"<th>{title}</th>" for title in titles)]
    lines += ["".join(f"<td>{escape(cell)}</td>" for cell in row) for row in rows]
    return "<table>" + "".join(f"<tr>{line}</tr>\n" for line in lines) + "</table>"
