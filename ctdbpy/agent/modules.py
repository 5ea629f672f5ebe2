# SPDX-License-Identifier: GPL-3.0-or-later
"""Loads the code that the agent's children run, and notices when another release is installed."""

from __future__ import annotations

import gc
import importlib
import os
import pkgutil
from contextlib import suppress
from typing import Final

import ctdbpy
from ctdbpy.agent.calls import PROGRAMS

#: Separate programs, or rare work that needs large libraries. A child that needs one imports it.
_NOT_LOADED: Final = (
    "ctdbpy.alerts.certificates",
    "ctdbpy.servers.iscsi.portal",
    "ctdbpy.servers.iscsi.supervisor",
    "ctdbpy.system.lock_programs",
    "ctdbpy.services.nfs.downgrade",
    "ctdbpy.system.pacemaker",
)
#: Health checks import these late.
_ALSO_LOADED: Final = (
    "ctdbpy.config.configuration",
    "ctdbpy.cli.compat.ctdb.addresses",
    "encodings.ascii",
    "encodings.idna",
    "encodings.utf_8_sig",
)


def load() -> None:
    """Import all that the agent's children usually need."""
    names = [each.module for each in PROGRAMS]
    for package in ("runtime", "servers", "nas"):
        for module in pkgutil.walk_packages([f"{ctdbpy.__path__[0]}/{package}"], f"ctdbpy.{package}."):
            names.append(module.name)
    for name in (*names, *_ALSO_LOADED):
        if name not in _NOT_LOADED:
            importlib.import_module(name)
    # A collection in a child would write to each of these objects, and so copy the agent's memory.
    gc.collect()
    gc.freeze()


def installed_version() -> list[tuple[int, int]]:
    """A value that changes when the package's files are replaced or removed.

    dpkg, rpm and pip write all files of a release, also those that are the same as before. So it is enough to
    look at one of the first, one of the last, and the agent's own.
    """
    version = []
    for name in ("__init__.py", "agent/modules.py", "wire/xdr.py"):
        with suppress(OSError):
            status = os.stat(os.path.join(ctdbpy.__path__[0], name))
            version.append((status.st_ino, status.st_mtime_ns))
    return version
