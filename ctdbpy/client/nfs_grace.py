# SPDX-License-Identifier: GPL-3.0-or-later
"""Why this node's NFS server is in a grace period, as a file beside the daemon's socket.

The hand-over writes it, and the status reads it without privileges. A health check would report it too late.
"""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

#: The hand-over renews the file several times a second. An older one is that of a process that has ended.
_AGE_MAX_S: Final = 5.0


class GraceFile:
    """Errors are ignored: the file only informs."""

    def __init__(self, daemon_socket: Path) -> None:
        self._path = daemon_socket.with_name("nfs-grace")
        #: None until the first `store`: an earlier process may have left the file.
        self._stored: str | None = None

    def reason(self) -> str:
        """The reason, or "" outside a grace period."""
        with suppress(OSError, ValueError):
            if time.time() - self._path.stat().st_mtime < _AGE_MAX_S:
                return self._path.read_text(encoding="utf-8")
        return ""

    def store(self, reason: str) -> None:
        """Write, renew or remove the file."""
        with suppress(OSError):
            if reason and reason == self._stored:
                self._path.touch()
            elif reason:
                self._path.write_text(reason, encoding="utf-8")
                self._path.chmod(0o644)
            elif self._stored != "":
                self._path.unlink(missing_ok=True)
            self._stored = reason
