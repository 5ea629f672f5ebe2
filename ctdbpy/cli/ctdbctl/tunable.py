# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl tunable`: settings that can be changed while the daemon runs. Changes last until it exits."""

from __future__ import annotations

import click

from ctdbpy.admin.commands import configuration
from ctdbpy.cli.ctdbctl.framework.commands import group, node_option, prints_result
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.config.parsing.quantities import format_quantity
from ctdbpy.wire.tunables import OWN_TUNABLES, TUNABLES

tunable = group("Settings that can be changed while the daemon runs.")


def _complete(_context: click.Context, _param: click.Parameter, prefix: str) -> list[str]:
    names = (spec.name for spec in (*TUNABLES, *OWN_TUNABLES) if not spec.obsolete)
    return [name for name in names if name.lower().startswith(prefix.lower())]


@tunable.command("list")
@supports_api
@click.option("--changed", is_flag=True, help="Show only tunables that do not have their default value.")
@node_option
@prints_result
def list_(session: Session, changed: bool, node: int | None) -> configuration.TunableList:
    """Show all tunables of a node, and what they mean."""
    result = session.run(configuration.tunables, node=node).tunables
    return configuration.TunableList(
        tuple(each for each in result if not changed or each.value != each.default)
    )


@tunable.command("get")
@supports_api
@click.argument("name", shell_complete=_complete)
@node_option
@click.pass_obj
def get(session: Session, name: str, node: int | None) -> None:
    """Show one tunable."""
    result = session.run(configuration.get_tunable, tunable=name, node=node)
    canonical, value, unit = result.tunable, result.value, result.unit
    answer = {canonical: value, "tunable": canonical, "value": value, "unit": unit or None}
    session.show(answer, lambda _answer: f"{canonical}: {format_quantity(value, unit)}\n")


derive(
    tunable,
    configuration.set_tunable,
    "set",
    overrides={"tunable": {"metavar": "NAME", "shell_complete": _complete}},
    epilog="To keep the value, use `config set` or ctdb.tunables.",
)
