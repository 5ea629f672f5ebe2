# SPDX-License-Identifier: GPL-3.0-or-later
"""Adds a command to the audit trail whose change lies in no store, such as the move of an address."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ctdbpy.admin.commands.definition import DEFINITIONS, Command, loggable, parameters_of
from ctdbpy.client.nodes import Cluster
from ctdbpy.nas.audit.comparison import compare
from ctdbpy.nas.audit.model import Change
from ctdbpy.nas.audit.submission import submit

#: Such commands are needed during an outage, too. A node that takes longer goes on without the command.
_WAIT_S: Final = 2.0
#: These tell a reader nothing.
_UNSHOWN: Final = ("wait", "handles")


def record(cluster: Cluster, command: Command, arguments: Mapping[str, Any], done: str) -> None:
    """Have a command recorded that has succeeded. done: The sentence of its answer."""
    if not arguments.get("dry_run"):
        submit(cluster.connection, [describe(command, arguments, done)], wait_s=_WAIT_S)


def describe(command: Command, arguments: Mapping[str, Any], done: str) -> Change:
    """The change, with the arguments that differ from their defaults."""
    audit = DEFINITIONS[command].audit
    assert audit is not None
    key, action = audit
    defaults = {each.name: each.default for each in parameters_of(command)}
    given = {
        name: value
        for name, value in loggable(command, arguments).items()
        if value != defaults[name] and name not in _UNSHOWN and f"{{{name}}}" not in key
    }
    return Change(key.format_map({**defaults, **arguments}), action, compare(None, given), done)
