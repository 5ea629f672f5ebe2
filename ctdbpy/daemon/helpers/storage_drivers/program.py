# SPDX-License-Identifier: GPL-3.0-or-later
"""The storage driver for other file systems: a program of the administrator."""

from __future__ import annotations

import os
from collections.abc import Sequence

from ctdbpy.core.effects import LostBoot
from ctdbpy.daemon.helpers.storage_drivers.driver import Prepared
from ctdbpy.errors import HostError
from ctdbpy.programs import run_program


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
        run_program(
            [*self._argv, "release", str(pnn), private], timeout_s=None, check=True, title=self._argv[0]
        )
        return f"'{self._argv[0]}' has succeeded"
