# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions that list the hosts with NFS state, and free that of a dead one."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from ctdbpy.runtime import addresses
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs.handover.client_watch import resolve
from ctdbpy.servers.nfs.servers.base import Holder, NfsServer
from ctdbpy.servers.nfs.servers.selection import configured_server

_SCRIPT: Final = "60.nfs"
_FILES_MAX: Final = 20


def list_(node: Node, *, path: str = "") -> list[Holder]:
    """path: name only the files with this text in their name."""
    if not node.is_enabled(_SCRIPT) or not (server := configured_server(node)).incarnation():
        return []
    found = [Holder(client=host, version=3, opens=None, locks=None, files=[]) for host in _v3_names(server)]
    for each in server.v4_holders():
        matching = [name for name in each["files"] if path.lower() in name.lower() or path.endswith(name)]
        # The kernel tells only the end of a path, so any file may be below a directory.
        if matching or not each["files"] or "/" in path:
            found.append({**each, "files": matching[:_FILES_MAX]})
    return found


def free(node: Node, *, client: str) -> str:
    """Returns why its NFSv4 state stays, or ""."""
    server = configured_server(node)
    if names := _v3_names(server).get(client):
        server.free_v3_locks(names)
    has_v4 = any(each["client"] == client and each["opens"] != 0 for each in server.v4_holders())
    return server.free_v4_state(client) if has_v4 else ""


def _v3_names(server: NfsServer) -> dict[str, list[str]]:
    """By host, what the lock manager calls it. The node itself holds only sentinel locks."""
    found: dict[str, list[str]] = {}
    for file in (server.statd_directory() / "sm").glob("*"):
        for name in server.monitored_clients(file.name):
            with suppress(OSError, UnicodeError):  # The status names such a client.
                found.setdefault(resolve(name), []).append(name)
    local = addresses.local() if found else ()
    return {host: names for host, names in found.items() if host not in local}
