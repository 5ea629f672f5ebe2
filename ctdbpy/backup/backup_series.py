# SPDX-License-Identifier: GPL-3.0-or-later
"""Names, writes and rotates backup files, for 95.database and for the backups of a whole cluster."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from ctdbpy.host.files.atomic import rename_durably

#: A backup that is further in the future was made with a wrong clock. Its age is unknown.
CLOCK_SKEW_S: Final = 3600

_SUFFIX: Final = ".tar.gz"
#: Suffix of incomplete backups.
_PARTIAL: Final = ".partial.tar.gz"
#: A temporary file that is older than this was left behind by a process that has exited.
_ABANDONED_AFTER_S: Final = 24 * 3600


@dataclass(frozen=True, slots=True)
class BackupSeries:
    """The backups in a directory whose names are a prefix and a timestamp."""

    directory: Path
    prefix: str

    def paths(self) -> list[Path]:
        """All backups, the newest first. A file that was given another name is no longer one of them."""
        name = re.compile(rf"{re.escape(self.prefix)}\d{{8}}T\d{{6}}Z(\.partial)?\.tar\.gz")
        found = self.directory.glob(f"{self.prefix}*")
        return sorted((path for path in found if name.fullmatch(path.name)), reverse=True)

    def new_path(self, *, is_complete: bool) -> Path:
        """The path for a backup that is made now. If a file has that name, it is dated a second later."""
        time_s, suffix = time.time(), _SUFFIX if is_complete else _PARTIAL
        while os.path.lexists(path := self.directory / f"{self._stem(time_s)}{suffix}"):
            time_s += 1
        return path

    def prune(self, keep: int) -> list[Path]:
        """Delete and return all but the newest `keep` backups. Also deletes abandoned temporary files.

        Incomplete backups are counted separately, or they would push out the last copy of a database that
        can no longer be read. Those that are dated in the future are neither counted nor deleted. Raises
        OSError.
        """
        future = self._stem(time.time() + CLOCK_SKEW_S)
        paths = [path for path in self.paths() if path.name < future]
        partial = [path for path in paths if path.name.endswith(_PARTIAL)]
        old = [path for path in paths if path not in partial][keep:] + partial[keep:]
        for path in old:
            path.unlink(missing_ok=True)
        for path in self.directory.glob(f".{self.prefix}*.part"):
            with suppress(FileNotFoundError):
                if time.time() - path.stat().st_mtime > _ABANDONED_AFTER_S:
                    path.unlink()
        return old

    def _stem(self, time_s: float) -> str:
        return self.prefix + time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time_s))


@contextmanager
def create_backup_file(path: Path) -> Iterator[IO[bytes]]:
    """Open a file that only its owner can read. It appears at `path` when it is complete. Raises OSError."""
    temporary = path.with_name(f".{path.name}.{os.getpid()}.part")
    try:
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            yield file
        rename_durably(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)
