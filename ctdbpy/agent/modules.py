# SPDX-License-Identifier: GPL-3.0-or-later
"""Loads the code that the agent's children run, and notices when another release is installed."""

from __future__ import annotations

import gc
import importlib
import os
from contextlib import suppress
from typing import Final

import ctdbpy
from ctdbpy.agent import calls
from ctdbpy.runtime import subjects
from ctdbpy.runtime.declarations import Action, Job, Preload, Service

#: Health checks import these late.
_ALSO_LOADED: Final = Preload(
    (
        "ctdbpy.config.configuration",
        "ctdbpy.cli.compat.ctdb.addresses",
        "encodings.ascii",
        "encodings.idna",
        "encodings.utf_8_sig",
    )
)


def load() -> None:
    """Import all that the agent's children usually need."""
    for program in calls.programs():
        if program.mode is not calls.Mode.DETACHED:  # That one starts once, and may need large libraries.
            program.main()
    for service in subjects.declared(Service):
        service.handler()
    for job in subjects.declared(Job):
        if not job.is_rare:
            job.function()
    for action in subjects.declared(Action):
        if not action.is_rare:
            action.function()
    for preload in (_ALSO_LOADED, *subjects.declared(Preload)):
        for name in preload.modules:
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
