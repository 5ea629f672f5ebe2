# SPDX-License-Identifier: GPL-3.0-or-later
"""Watches the files that only the next start needs, and writes them back from memory on request.

A running daemon does not miss such a file. Its loss would show after a power failure, when the other node may
be gone, too. The methods of the files wait for the disk: call them in a thread.
"""

from __future__ import annotations

import asyncio
import logging
import os
import stat
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Final, Protocol

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.key_file import read_keys
from ctdbpy.core import inputs
from ctdbpy.errors import ConfigError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.wire.cluster_keys import keys_text

log = logging.getLogger("ctdbpy.daemon")

CHECK_INTERVAL_S: Final = 2.0
#: A damaged file is parsed again by each check. So there is only one in so many intervals then.
DAMAGED_INTERVALS: Final = 5
#: Suffix under which a restore keeps what an administrator may have written.
DAMAGED_SUFFIX: Final = ".damaged"


class StartFile(Protocol):
    """A file that a node reads when it starts."""

    path: Path

    def check(self) -> Condition | None:
        """What is wrong with the file."""

    def restore(self) -> bool:
        """Write it back if it is damaged and its content is known. Returns whether it did. Raises OSError."""


class DaemonFile:
    """A file that only the daemon writes. It has to stay as the daemon last read or wrote it."""

    def __init__(self, path: Path, mode: int) -> None:
        self.path = path
        self._mode = mode
        self._data: bytes | None = None
        self._lock = threading.Lock()

    def expect(self, data: bytes | None) -> None:
        """From now on, the file has to have this content. None: it is not checked."""
        self._data = data

    def write(self, data: bytes) -> None:
        """Replace the file. Raises OSError; `check` then reports the file."""
        with self._lock:
            self._data = data
            replace_file(self.path, data, self._mode)

    def check(self) -> Condition | None:
        with self._lock:
            error = self._find_error()
        return codes.START_FILE_DAMAGED(path=self.path, error=error) if error else None

    def restore(self) -> bool:
        with self._lock:
            data = self._data
            if data is None or not self._find_error():
                return False
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(self.path, data, self._mode)
        return True

    def _find_error(self) -> str:
        expected = self._data
        try:
            if expected is None or self.path.read_bytes() == expected:
                return ""
        except FileNotFoundError:
            return f"'{self.path}' is gone"
        except OSError as error:
            return f"cannot read '{self.path}': {error.strerror}"
        return f"'{self.path}' is damaged or outdated"


@dataclass(frozen=True, slots=True)
class _Copy:
    data: bytes
    status: os.stat_result
    directory_mode: int


class SiteFile:
    """A file that administrators may change. Its last usable content is kept.

    read: Returns the content, or None if there is no file. Raises ConfigError if a start could not use it.
    """

    def __init__(self, path: Path, read: Callable[[], bytes | None]) -> None:
        self.path = path
        self._read = read
        self._copy: _Copy | None = None

    def check(self) -> Condition | None:
        error = self._find_error()
        return codes.START_FILE_DAMAGED(path=self.path, error=error) if error and self._copy else None

    def restore(self) -> bool:
        if self.check() is None or (copy := self._copy) is None:
            return False
        path = Path(os.path.realpath(self.path))
        path.parent.mkdir(mode=copy.directory_mode, parents=True, exist_ok=True)
        if path.exists():
            path.replace(f"{path}{DAMAGED_SUFFIX}")
        replace_file(path, copy.data, stat.S_IMODE(copy.status.st_mode))
        os.chown(path, copy.status.st_uid, copy.status.st_gid)
        return True

    def _find_error(self) -> str:
        try:
            data = self._read()
            if data is None:
                return f"'{self.path}' is gone"
            self._copy = _Copy(data, self.path.stat(), stat.S_IMODE(self.path.parent.stat().st_mode))
        except ConfigError as error:
            return str(error).partition("\n")[0]
        except OSError as error:
            return f"cannot read '{self.path}': {error.strerror}"
        return ""


class ArbiterKeyFile(SiteFile):
    """is_needed: whether this node has an arbiter now."""

    def __init__(self, path: Path, is_needed: Callable[[], bool]) -> None:
        super().__init__(path, lambda: keys_text(keys).encode() if (keys := read_keys(path)) else None)
        self._is_needed = is_needed

    def check(self) -> Condition | None:
        if not self._is_needed():
            self._copy = None
            return None
        if self._copy is None and (error := self._find_error()):
            return codes.ARBITER_KEY_MISSING(path=self.path, error=error)
        return super().check()


def optional_file(path: Path) -> SiteFile:
    """A file that not every node has. Once it exists, it has to stay."""
    return SiteFile(path, lambda: path.read_bytes() if path.is_file() else None)


class StartFiles:
    """Reports each damaged file to the core as a warning."""

    def __init__(self, files: Sequence[StartFile], step: Callable[[inputs.Input], None]) -> None:
        self._files = files
        self._step = step
        self._reported: dict[Path, Condition | None] = {}
        self._lock = asyncio.Lock()

    async def watch(self) -> None:
        """Check the files, until the task is cancelled."""
        for interval in count():
            if interval % DAMAGED_INTERVALS == 0 or not any(self._reported.values()):
                await self.check()
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def check(self) -> None:
        """Check the files now."""
        async with self._lock:
            found = await asyncio.to_thread(lambda: {each.path: each.check() for each in self._files})
            for path, condition in found.items():
                if condition != self._reported.get(path):
                    self._reported[path] = condition
                    if condition is not None:
                        log.warning("%s; %s", condition.text, condition.repair)
                    self._step(inputs.WarningChanged(f"file {path}", condition))

    async def restore(self) -> tuple[list[Path], list[str]]:
        """Write damaged files back. Returns those that were written, and what is still wrong."""
        restored, failures = [], {}
        async with self._lock:
            for file in self._files:
                try:
                    if await asyncio.to_thread(file.restore):
                        restored.append(file.path)
                except OSError as error:
                    failures[file.path] = f"cannot write '{file.path}': {error.strerror}"
        await self.check()
        left = {path: f"{each.text}; {each.repair}" for path, each in self._reported.items() if each}
        return restored, list((left | failures).values())
