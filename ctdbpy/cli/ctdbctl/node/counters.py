# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl node statistics` and `history`: the counters of a node's daemon."""

from __future__ import annotations

import click

from ctdbpy.admin.commands import counters
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.cli.ctdbctl.framework.commands import Answer, node_argument, prints_result
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.node.group import node as nodes


@nodes.command("statistics")
@supports_api
@node_argument
@prints_result
def statistics(session: Session, node: int | None) -> Answer:
    """Show the counters of a node's daemon."""
    result = session.run(counters.statistics, node=node)
    return {"node": result.node, **flatten_counters(result)}


def flatten_counters(result: counters.Counted) -> Answer:
    """The values of the counters by their names."""
    values = {each.counter: (each.value, each.wall_s, each.latency, each.buckets) for each in result.counters}
    return {name: to_json_data(next(v for v in kinds if v is not None)) for name, kinds in values.items()}


derive(nodes, counters.history, positional=["node"], overrides={"count": {"type": click.IntRange(1, 100)}})
derive(nodes, counters.statistics_reset, positional=["node"])
