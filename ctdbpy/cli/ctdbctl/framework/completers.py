# SPDX-License-Identifier: GPL-3.0-or-later
"""Completions for the shell: nodes, addresses, databases, event scripts.

Requests to the daemon have a short timeout. If anything fails, nothing is offered, and no error is printed.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

import click

from ctdbpy.client.connection import Connection
from ctdbpy.client.names import node_names
from ctdbpy.client.targets import SHORT_TIMEOUT_S
from ctdbpy.config.paths import Paths
from ctdbpy.errors import CtdbpyError
from ctdbpy.wire.addresses import IfaceList, PublicIpList
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.nodes import NodeMap


def _complete(
    find: Callable[[Connection], Iterable[str]], _context: click.Context, _param: click.Parameter, prefix: str
) -> list[str]:
    """Offer what `find` gets from this node's daemon."""
    with (
        suppress(CtdbpyError),
        Connection(Paths.from_environment(os.environ).socket, timeout_s=SHORT_TIMEOUT_S) as connection,
    ):
        return [each for each in find(connection) if each.lower().startswith(prefix.lower())]
    return []


def _find_nodes(connection: Connection) -> list[str]:
    nodemap: NodeMap = connection.ask(Control.GET_NODEMAP)
    numbers = [str(node.pnn) for node in nodemap.nodes if not node.flags & NodeFlag.DELETED]
    return [*numbers, *node_names(connection).values()]


def _find_addresses(connection: Connection) -> list[str]:
    known: PublicIpList = connection.ask(Control.GET_PUBLIC_IPS)
    return [each.address.host for each in known.ips]


def _find_interfaces(connection: Connection) -> list[str]:
    known: IfaceList = connection.ask(Control.GET_IFACES)
    return [each.name for each in known.ifaces]


def _find_databases(connection: Connection) -> list[str]:
    from ctdbpy.client.databases import list_databases

    return sorted(each.name for each in list_databases(connection, connection.pnn))


complete_nodes: Final = partial(_complete, _find_nodes)
complete_addresses: Final = partial(_complete, _find_addresses)
complete_interfaces: Final = partial(_complete, _find_interfaces)
complete_databases: Final = partial(_complete, _find_databases)


def complete_why(context: click.Context, param: click.Parameter, prefix: str) -> list[str]:
    """Arguments of `why`: nodes, addresses, `recovery`, and `record` with a database."""
    words = context.params.get(param.name or "") or ()
    if isinstance(words, tuple) and words[:1] == ("record",):
        return complete_databases(context, param, prefix) if len(words) == 1 else []
    found = [*complete_nodes(context, param, prefix), *complete_addresses(context, param, prefix)]
    return found + [each for each in ("client", "file", "record", "recovery") if each.startswith(prefix)]
