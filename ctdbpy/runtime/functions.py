# SPDX-License-Identifier: GPL-3.0-or-later
"""The Python part of shell functions in `eventscripts/functions`. The daemon sends none of these events.

directories                  prints CTDB_DBDIR, CTDB_DBDIR_PERSISTENT, CTDB_DBDIR_STATE as shell assignments
setting SECTION OPTION       prints the value in ctdb.conf, or the default
kill-connections ADDRESS     kills the TCP connections to an address
update-tickles [PORT]        reports the connections at a port, or all connections, to the daemon
"""

from __future__ import annotations

import shlex

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import configured, connections
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node


def run(node: Node, event: Event) -> None:
    """Run one function. Raises ServiceError."""
    match event.name, event.arguments:
        case "directories", ():
            paths = configured.paths(node)
            for name, value in zip(("", "_PERSISTENT", "_STATE"), paths.databases, strict=True):
                node.output.append(f"CTDB_DBDIR{name}={shlex.quote(str(value))}")
        case "setting", (section, option):
            node.output.append(_setting(node, section, option))
        case "kill-connections", (address,):
            connections.kill(address)
        case "update-tickles", arguments if all(map(str.isdecimal, arguments)) and len(arguments) < 2:
            connections.update_tickles(node, *map(int, arguments))
        case _:
            raise ServiceError(
                f"cannot do '{' '.join((event.name, *event.arguments))}': there is no such function"
            )


def _setting(node: Node, section: str, option: str) -> str:
    paths = configured.paths(node)
    settings = configured.settings(node)
    match section, option:
        case "cluster", "cluster lock" | "recovery lock":
            return settings.lock or ""
        case "database", "volatile database directory":
            return str(paths.volatile)
        case "database", "persistent database directory":
            return str(paths.persistent)
        case "database", "state database directory":
            return str(paths.state)
        case _:
            raise ServiceError(f"cannot read '{option}' of section '{section}': not available to scripts")
