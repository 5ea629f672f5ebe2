# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds a release of Ceph whose MDS the storage driver may have to restart for an eviction."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import ctdbpy
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema.storage import CEPHFS, driver_of, may_restart_mds, options_of
from ctdbpy.errors import ProgramError
from ctdbpy.programs import run_program

_PROGRAM: Final = "ctdbpy.daemon.helpers.storage_drivers.mds_versions"
_TIMEOUT_S: Final = 10.0


def find_risks(setting: str | None) -> Iterator[Condition]:
    """The risks of the setting `storage driver`. A child process asks Ceph, whose libraries can hang."""
    if not setting or driver_of(setting) != CEPHFS:
        return
    argv = [sys.executable, "-S", "-P", "-m", _PROGRAM, setting]
    environ = {"PYTHONPATH": str(Path(ctdbpy.__path__[0]).parent)}
    try:
        done = run_program(argv, timeout_s=_TIMEOUT_S, check=True, environ=environ)
    except ProgramError:
        return  # The daemon reports a driver that does not reach Ceph.
    for release in done.stdout.decode().split():
        if may_restart_mds(options_of(setting)):
            yield codes.CEPH_EVICTION_RESTARTS_MDS(release=release)
        else:
            yield codes.CEPH_EVICTION_MAY_FAIL(release=release)
