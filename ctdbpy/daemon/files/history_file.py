# SPDX-License-Identifier: GPL-3.0-or-later
"""The history file of this node's persistent databases, and the copies that recoveries have set aside.

It is in the directory of the databases, so that it is lost and restored together with them.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ctdbpy.core import effects, inputs
from ctdbpy.daemon.files.start_files import DaemonFile
from ctdbpy.host.files.atomic import sync
from ctdbpy.store.kept_copies import dismiss, kept_copies

log = logging.getLogger("ctdbpy.daemon")

_MODE: Final = 0o600
_HEADER: Final = (
    "# Kept by ctdbpyd: the history of the databases here. See docs/troubleshooting/databases.md.\n"
)
_FORMED_TEXT: Final = (
    "This node's cluster has served. While this file exists, nodes with empty disks begin no new one.\n"
)


def formed_marker(cluster_file: Path) -> Path:
    """The file that says that the cluster has served. It is with the configuration, to outlast the data."""
    return cluster_file.with_name("cluster.formed")


def mark_formed(marker: Path) -> None:
    """Create that file. Only its existence counts. Raises OSError."""
    if not marker.exists():
        marker.write_text(_FORMED_TEXT, encoding="ascii")
        marker.chmod(0o644)
        sync(marker.parent)


class HistoryFile:
    """This node's history file. `write` and `list_kept` wait for the disk: call them in a thread.

    databases: descriptors of the open database files, in a list that only grows. A second descriptor would
    not do, because closing it would release the daemon's locks.
    marker: the `formed_marker`, which the first write creates.
    """

    def __init__(
        self, directory: Path, pnn: int, databases: Sequence[int] = (), marker: Path | None = None
    ) -> None:
        self._marker = marker
        self._databases = databases
        self._synced = 0
        # Hidden, because scripts treat each file in this directory as a database.
        self.path = directory / f".history.{pnn}"
        self.file = DaemonFile(self.path, _MODE)

    def read(self) -> str:
        """Return the text, "" if there is none. Logs why a file is ignored."""
        try:
            data = self.path.read_bytes()
        except FileNotFoundError:
            return ""
        except OSError as error:
            log.warning("cannot use '%s', the next recovery replaces it: %s", self.path, error.strerror)
            return ""
        self.file.expect(data)
        return data.decode(errors="replace")

    def write(self, effect: effects.StoreHistory) -> inputs.HistoryStored:
        """Sync new databases, and replace the file. A node that lacks a listed database counts as stale."""
        try:
            for descriptor in self._databases[self._synced :]:
                os.fsync(descriptor)
                self._synced += 1
            self.file.write(f"{_HEADER}{effect.text}".encode())
        except OSError as error:
            self.file.expect(None)  # The core reports the error, and writes again.
            return inputs.HistoryStored(effect.request_id, f"'{self.path}': {error.strerror}")
        marker, self._marker = self._marker, None
        if marker is not None:
            try:
                mark_formed(marker)
            except OSError as error:
                log.warning(
                    "cannot write '%s': %s; without it, nodes with empty disks begin a new cluster",
                    marker,
                    error.strerror,
                )
        return inputs.HistoryStored(effect.request_id)

    def list_kept(self, effect: effects.ListKeptCopies) -> inputs.KeptCopiesListed:
        """List the kept copies, after dismissing those that the effect names."""
        directory, problem, paths = self.path.parent, "", []
        try:
            paths = kept_copies(directory)
            if effect.dismiss is not None:
                dismiss(directory, effect.dismiss)
                paths = kept_copies(directory)
        except OSError as error:
            problem = f"cannot use '{directory}': {error.strerror}"
        return inputs.KeptCopiesListed(effect.list_id, tuple(map(str, paths)), problem)
