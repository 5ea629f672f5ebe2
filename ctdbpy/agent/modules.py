# SPDX-License-Identifier: GPL-3.0-or-later
"""Loads the code that the agent's children run, and notices when another release is installed."""

from __future__ import annotations

import gc
import importlib
import os
import pkgutil
import sys
from typing import Final

import ctdbpy.services
from ctdbpy.agent.calls import PROGRAMS

#: Separate programs, or rare work that needs large libraries. A child that needs one imports it.
_NOT_LOADED: Final = (
    "ctdbpy.services.alerts.certificates",
    "ctdbpy.services.iscsi.portal",
    "ctdbpy.services.iscsi.supervisor",
    "ctdbpy.services.lock_programs",
    "ctdbpy.services.nfs.downgrade",
    "ctdbpy.services.pacemaker",
)
#: Health checks import these late.
_ALSO_LOADED: Final = (
    "ctdbpy.config.configuration",
    "ctdbpy.cli.compat.ctdb.addresses",
    "encodings.idna",
    "encodings.utf_8_sig",
)


class LoadedModules:
    """Creating this imports them."""

    def __init__(self) -> None:
        names = [each.module for each in PROGRAMS]
        for module in pkgutil.walk_packages(ctdbpy.services.__path__, "ctdbpy.services."):
            if module.name not in _NOT_LOADED:
                names.append(module.name)
        for name in (*names, *_ALSO_LOADED):
            importlib.import_module(name)
        self._files = _first_file_of_each_package()
        self._versions = self._read_versions()
        # A collection in a child would write to each of these objects, and so copy the agent's memory.
        gc.collect()
        gc.freeze()

    def are_outdated(self) -> bool:
        """Whether their files are replaced or gone. Scripts must not meet code of another release."""
        try:
            return self._read_versions() != self._versions
        except OSError:
            return True

    def _read_versions(self) -> list[tuple[int, int]]:
        return [(each.st_ino, each.st_mtime_ns) for each in map(os.stat, self._files)]


def _first_file_of_each_package() -> list[str]:
    """dpkg, rpm and pip write all files of a release, also those that are the same as before."""
    files = []
    for name, module in sys.modules.items():
        if name.startswith("ctdbpy") and hasattr(module, "__path__") and module.__file__:
            files.append(module.__file__)
    return files
