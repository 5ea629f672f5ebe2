# SPDX-License-Identifier: GPL-3.0-or-later
"""Selects the NFS server from the options of 60.nfs."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs.servers.base import NfsServer
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.kernel import KernelServer

#: The values of CTDB_NFS_SERVER.
GANESHA: Final = "ganesha"
KERNEL: Final = "kernel"
#: Names of upstream's callouts. This package does their work itself.
_CALLOUTS: Final = ("", "nfs-linux-kernel-callout", "nfs-ganesha-callout")


def configured_server(node: Node) -> NfsServer:
    """The server that the options select, or else the one that is installed. Raises ServiceError."""
    kind = chosen_kind({name: node.option(name) for name in ("CTDB_NFS_SERVER", "CTDB_NFS_CALLOUT")})
    if not kind:
        is_the_only = not shutil.which("exportfs") and shutil.which("ganesha.nfsd")
        kind = GANESHA if is_the_only else KERNEL
    if kind == GANESHA:
        return Ganesha(node)
    if kind == KERNEL:
        return KernelServer(node)
    raise node.option_error("CTDB_NFS_SERVER", "it must be 'kernel' or 'ganesha'")


def chosen_kind(options: Mapping[str, str]) -> str:
    """The server that these options of 60.nfs select, or ""."""
    if kind := options.get("CTDB_NFS_SERVER"):
        return kind
    # Configurations made for upstream's scripts choose the server by the name of its callout.
    if callout := options.get("CTDB_NFS_CALLOUT"):
        return GANESHA if GANESHA in callout else KERNEL
    return ""


def custom_callout(node: Node) -> str:
    """The administrator's own callout, which is not run; empty if there is none."""
    callout = node.option("CTDB_NFS_CALLOUT")
    is_known = node.option("CTDB_NFS_SERVER") or Path(callout).name in _CALLOUTS
    return "" if is_known else callout
