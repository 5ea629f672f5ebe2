# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl node statistics` and `history`: the counters of a node's daemon."""

from __future__ import annotations

import click

from ctdbpy.admin.commands import counters
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.cli.ctdbctl.framework.commands import Answer, node_argument, prints_result, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.node.group import node as nodes


@nodes.command("statistics")
@node_argument
@prints_result
def statistics(session: Session, node: int | None) -> Answer:
    """Show the counters of a node's daemon."""
    result = session.run(counters.statistics, node=node)
    return {"node": result.node, **flatten_counters(result)}


@nodes.command("history")
@node_argument
@click.option(
    "--count", type=click.IntRange(1, 100), default=10, show_default=True, help="How many intervals to show."
)
@prints_result
def history(session: Session, node: int | None, count: int) -> counters.CountersHistory:
    """Show the counters of a node's daemon for each interval, the newest first."""
    return session.run(counters.history, node=node, count=count)


@nodes.command("statistics-reset")
@node_argument
@yes_option
@click.pass_obj
def statistics_reset(session: Session, node: int | None) -> None:
    """Reset a node's counters, including hot keys."""
    session.confirm("the counts so far are lost")
    session.show_result(session.run(counters.statistics_reset, node=node))


def flatten_counters(result: counters.Counted) -> Answer:
    """The values of the counters by their names."""
    values = {each.counter: (each.value, each.wall_s, each.latency, each.buckets) for each in result.counters}
    return {name: to_json_data(next(v for v in kinds if v is not None)) for name, kinds in values.items()}
