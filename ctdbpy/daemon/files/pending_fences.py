# SPDX-License-Identifier: GPL-3.0-or-later
"""The file with the nodes that have to be fenced. `core.fencing.pending` makes and reads its text."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Final

from ctdbpy.core.inputs import PendingFencesStored
from ctdbpy.daemon.files.start_files import DaemonFile

log = logging.getLogger("ctdbpy.daemon")

_MODE: Final = 0o644


class PendingFencesFile:
    """It exists once this node has found another one lost."""

    def __init__(self, state: Path, pnn: int) -> None:
        self.path = state / f"pending-fences.{pnn}"
        self.file = DaemonFile(self.path, _MODE)

    def read(self) -> str:
        """The text; "" if there is no file, or it cannot be read."""
        try:
            data = self.path.read_bytes()
        except FileNotFoundError:
            return ""
        except OSError as error:
            log.warning("cannot read '%s', so a fence may be skipped: %s", self.path, error.strerror)
            return ""
        self.file.expect(data)
        return data.decode("utf-8-sig", errors="replace")

    def write(self, text: str) -> PendingFencesStored:
        """Replace the file. Waits for the disk: call it in a thread."""
        try:
            self.file.write(text.encode())
        except OSError as error:
            self.file.expect(None)  # The core reports the error, and writes again.
            return PendingFencesStored(f"'{self.path}': {error.strerror}")
        return PendingFencesStored()
