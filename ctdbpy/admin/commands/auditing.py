# SPDX-License-Identifier: GPL-3.0-or-later
"""Adds a command to the audit trail whose change lies in no store, such as the move of an address."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ctdbpy.client.nodes import Cluster
from ctdbpy.nas.audit.comparison import compare
from ctdbpy.nas.audit.model import Change
from ctdbpy.nas.audit.submission import submit

#: Such commands are needed during an outage, too. A node that takes longer goes on without the command.
_WAIT_S: Final = 2.0
#: These tell a reader nothing.
_UNSHOWN: Final = ("wait", "handles")


def record(cluster: Cluster, audit: tuple[str, str], given: Mapping[str, Any], done: str) -> None:
    """Have a command recorded that has succeeded. See `describe` for the arguments."""
    if not given.get("dry_run"):
        submit(cluster.connection, [describe(audit, given, done)], wait_s=_WAIT_S)


def describe(audit: tuple[str, str], given: Mapping[str, Any], done: str) -> Change:
    """The change. audit: As in the command's definition. given: Its `given_arguments`. done: Its answer."""
    key, action = audit
    shown = {
        name: value for name, value in given.items() if name not in _UNSHOWN and f"{{{name}}}" not in key
    }
    return Change(key.format_map(given), action, compare(None, shown), done)
