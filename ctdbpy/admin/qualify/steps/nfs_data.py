# SPDX-License-Identifier: GPL-3.0-or-later
"""Files as this node's own NFS server shows them. A handle is passed in hexadecimal."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import reduce
from pathlib import PurePosixPath
from typing import Final

from ctdbpy.admin.qualify.steps.state import AgentState
from ctdbpy.config.paths import Paths
from ctdbpy.errors import CtdbpyError
from ctdbpy.net.rpc.nfs3 import Nfs3Client

_CLIENT: Final = Nfs3Client("127.0.0.1", is_privileged=True)


def nfs_exports(_state: AgentState, *, path: str) -> list[tuple[str, str, str]]:
    """The writable exports of 60.nfs that have files of a directory.

    For each: the path that clients mount, a directory relative to that, and the same directory on this node.
    """
    # Imported here, because they would slow down the start of each worker.
    from ctdbpy.runtime.node import Node
    from ctdbpy.runtime.options import script_options
    from ctdbpy.servers.nfs import overlap
    from ctdbpy.servers.nfs.servers.ganesha import Ganesha
    from ctdbpy.servers.nfs.servers.selection import configured_server

    host = replace(Node.from_environment(os.environ), base=Paths.from_environment(os.environ).etc)
    found = []
    with _as_os_error(), script_options(host, "60.nfs") as node:
        if not node.is_enabled("60.nfs"):
            return []
        server = configured_server(node)
        by_pseudo = isinstance(server, Ganesha) and server.configuration().is_on("mount_path_pseudo")
        for export in server.all_exports():
            if not export["read_only"] and (common := overlap.common_directory(export, path)):
                mounted = export.get("pseudo", export["path"]) if by_pseudo else export["path"]
                found.append((mounted, common[0], str(PurePosixPath(path, common[1]))))
    return list(dict.fromkeys(found))


def nfs_find(_state: AgentState, *, export: str, path: str) -> str:
    """The handle of a path that is relative to an export."""
    with _as_os_error():
        return reduce(_CLIENT.lookup, PurePosixPath(path).parts, _CLIENT.mount(export)).hex()


def nfs_append(_state: AgentState, *, file: str, text: str) -> int:
    """Append as Linux does: ask for the size, write there, and ask again. Returns the offset."""
    handle = bytes.fromhex(file)
    with _as_os_error():
        _CLIENT.write(handle, offset := _CLIENT.size(handle), text.encode())
        _CLIENT.size(handle)
    return offset


def nfs_rename(_state: AgentState, *, directory: str, old: str, new: str) -> None:
    with _as_os_error():
        _CLIENT.rename(bytes.fromhex(directory), old, new)


def nfs_has_name(_state: AgentState, *, directory: str, name: str) -> bool:
    try:
        with _as_os_error():
            _CLIENT.lookup(bytes.fromhex(directory), name)
    except FileNotFoundError:
        return False
    return True


@contextmanager
def _as_os_error() -> Iterator[None]:
    try:
        yield
    except CtdbpyError as error:
        raise OSError(0, str(error)) from None
