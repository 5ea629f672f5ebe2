# SPDX-License-Identifier: GPL-3.0-or-later
"""The storage driver for other file systems: a program of the administrator."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence

from ctdbpy.core.effects import LostBoot
from ctdbpy.daemon.helpers.storage_drivers.driver import Prepared
from ctdbpy.errors import HostError


class ExternalDriver:
    """Runs `PROGRAM ARGUMENTS release PNN ADDRESS`."""

    def __init__(self, argv: Sequence[str]) -> None:
        self._argv = argv

    def prepare(self) -> Prepared:
        if not os.access(self._argv[0], os.X_OK):
            raise HostError(f"'{self._argv[0]}' is missing or not executable")
        return Prepared()

    def disconnect(self, private: str, boot: LostBoot) -> None:
        """The program has no such action."""

    def release(self, pnn: int, private: str, boot: LostBoot) -> str:
        output_of([*self._argv, "release", str(pnn), private])
        return f"'{self._argv[0]}' has succeeded"


def output_of(argv: Sequence[str]) -> str:
    """Run a program. Raises HostError with its last line if it fails."""
    try:
        result = subprocess.run(
            argv, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False
        )
    except OSError as error:
        raise HostError(f"cannot start '{argv[0]}': {error.strerror}") from None
    if result.returncode:
        last = (result.stderr.strip() or result.stdout.strip()).splitlines()[-1:]
        raise HostError(": ".join([f"'{argv[0]}' ended with status {result.returncode}", *last]))
    return result.stdout
