# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl node statistics` and `history`: the counters of a node's daemon."""

from __future__ import annotations

import click

from ctdbpy.admin.commands import counters
from ctdbpy.admin.commands.answers import record_of
from ctdbpy.cli.ctdbctl.framework.commands import Answer, a_node, answers, asks
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.node.group import node as nodes


@nodes.command("statistics")
@a_node
@answers
def statistics(session: Session, node: int | None) -> Answer:
    """Show the counters of a node's daemon."""
    found = session.run(counters.statistics, node=node)
    return {"node": found.node, **flat(found)}


@nodes.command("history")
@a_node
@click.option(
    "--count", type=click.IntRange(1, 100), default=10, show_default=True, help="How many intervals to show."
)
@answers
def history(session: Session, node: int | None, count: int) -> counters.CountersHistory:
    """Show the counters of a node's daemon for each interval, the newest first."""
    return session.run(counters.history, node=node, count=count)


@nodes.command("statistics-reset")
@a_node
@asks
@click.pass_obj
def statistics_reset(session: Session, node: int | None) -> None:
    """Reset a node's counters, including hot keys."""
    session.confirm("the counts so far are lost")
    session.tell(session.run(counters.statistics_reset, node=node))


def flat(found: counters.Counted) -> Answer:
    """The values of the counters by their names."""
    values = {each.counter: (each.value, each.wall_s, each.latency, each.buckets) for each in found.counters}
    return {name: record_of(next(v for v in kinds if v is not None)) for name, kinds in values.items()}
