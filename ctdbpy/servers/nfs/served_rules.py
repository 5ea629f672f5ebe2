# SPDX-License-Identifier: GPL-3.0-or-later
"""The rules of all exports that this node would serve, managed or made by hand. It asks no server.

A client has the rights of the export that it has mounted, also in the directory of a nested one. So it can do
with a file whatever any export at or above that file allows.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Protocol

from ctdbpy.errors import InvalidArgument
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.options import script_options
from ctdbpy.servers.facts.locations import Location
from ctdbpy.servers.facts.nfs_servers import ConfiguredExport
from ctdbpy.servers.nfs.client_rules import NOBODY, Rule, ServedExport
from ctdbpy.servers.nfs.export_table import Export, rules_of
from ctdbpy.servers.nfs.servers import hand_made
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.ganesha_syntax import export_id, parse
from ctdbpy.servers.nfs.servers.kernel import KernelServer
from ctdbpy.servers.nfs.servers.selection import configured_server
from ctdbpy.servers.storage import locations


class Document(Protocol):
    """The desired state, whose package imports this one."""

    def export_rows(self) -> list[Export]: ...


def served_rules(node: Node, document: Document) -> list[ServedExport]:
    """The exports with this document, which need not be committed. Raises ServiceError.

    The node may have the options of any script. The rule for the node's own sentinel lock is left out.
    """
    managed = document.export_rows()
    if not managed and not node.is_enabled("60.nfs"):
        return []
    with script_options(node, "60.nfs") as nfs_node:
        server = configured_server(nfs_node)
    if isinstance(server, Ganesha):
        return list(of_ganesha(server, managed))
    assert isinstance(server, KernelServer)
    return list(of_kernel(server, managed))


def of_kernel(server: KernelServer, managed: list[Export]) -> Iterator[ServedExport]:
    """These exports, and those in the server's own files."""
    manages_gids = server.manages_gids
    for export in managed:
        yield ServedExport(export["path"], _with_kernel_defaults(rules_of(export)), "", manages_gids)
    for path in dict.fromkeys(each["path"] for each in server.exports_by_hand()):
        try:
            rules = sorted(server.rules_by_hand(path), key=lambda each: each.precedence)
        except InvalidArgument as error:
            yield ServedExport(path, (), str(error))
        else:
            yield ServedExport(path, _with_kernel_defaults(rules), "", manages_gids)


def of_ganesha(server: Ganesha, managed: list[Export]) -> Iterator[ServedExport]:
    """These exports, and those in the server's own files."""
    if not server.config_file.exists():
        return
    configuration = server.configuration_by_hand()
    top = parse(configuration.text)
    for export in managed:
        yield hand_made.served_managed(top, export)
    blocks = {export_id(each): each for each in reversed(top.named("export"))}
    for each in configuration.describe_exports():
        for path in _directories(each):
            yield hand_made.served_block(top, blocks[each["export_id"]], path)
    if "%url" in configuration.text:
        yield ServedExport("/", (), "NFS-Ganesha reads further exports from a '%url'")


def _with_kernel_defaults(rules: list[Rule]) -> tuple[Rule, ...]:
    defaults = Rule(anonuid=NOBODY, anongid=NOBODY)
    return tuple(each.completed(defaults) for each in rules)


def _directories(export: ConfiguredExport) -> list[str]:
    """Where this node has the files of an export."""
    if export["is_mounted"]:
        return [os.path.normpath(export["path"])]
    if "location" in export:
        return locations.mounted_at(Location(*export["location"]))
    return []
