# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks all nodes which NFS clients their servers keep state for."""

from __future__ import annotations

from dataclasses import dataclass

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.serving import PEER_TIMEOUT_S
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import connected
from ctdbpy.client.presence import may_exist
from ctdbpy.client.targets import nodes_of
from ctdbpy.runtime.node_actions import run_on_nodes
from ctdbpy.servers.nfs.handover import database
from ctdbpy.servers.nfs.subject import LIST_LOCK_HOLDERS
from ctdbpy.wire.controls import Control


@dataclass(frozen=True, slots=True)
class NfsClient(Answer):
    """A host that has mounted by NFSv4, or has taken locks by NFSv3. It need not be connected.

    Attributes:
        node: The node whose server has its state.
        opens: Not set if the server does not tell. The same holds for `locks`, which counts for each file
            the owners that have locked it.
        files: The ends of the paths of its first open files. Only the kernel's server tells these.
    """

    client: str
    version: int
    node: int
    opens: int | None
    locks: int | None
    files: tuple[str, ...]
    name: str | None = None


def collect(
    connection: Connection, client: str = "", node: int | None = None, path: str = ""
) -> tuple[list[NfsClient], list[str]]:
    """The clients, and warnings about nodes that cannot tell."""
    if not may_exist(connection, database.NAME):
        return [], []
    pnns = [pnn for pnn in connected(nodes_of(connection)) if node in (None, pnn)]
    alive = connection.controls(Control.PING, nodes=pnns, timeout_s=PEER_TIMEOUT_S)
    results, errors = run_on_nodes(connection, alive, LIST_LOCK_HOLDERS, path=path)
    errors |= {pnn: "it does not answer" for pnn in pnns if pnn not in alive}
    found = [
        NfsClient(each["client"], each["version"], pnn, each["opens"], each["locks"], tuple(each["files"]))
        for pnn, rows in results.items()
        for each in rows
        if client in ("", each["client"])
    ]
    found.sort(key=lambda each: (each.client, each.version, each.node))
    return found, [f"cannot list the NFS clients of node {pnn}: {errors[pnn]}" for pnn in sorted(errors)]
