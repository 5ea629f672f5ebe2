# SPDX-License-Identifier: GPL-3.0-or-later
"""The files of shares that this node's smbd processes have open, as the kernel knows them.

smbstatus can miss an open file, if its record migrates between nodes during the traverse. The kernel cannot.
But it knows neither leases nor share modes, nor the files of a share without a mount.

Source: proc_pid_fd(5), proc_pid_fdinfo(5).
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_PROCESSES: Final = Path("/proc")
_FLAGS: Final = re.compile(r"^flags:\s*([0-7]+)$", re.MULTILINE)
#: Samba's own files, which a share of / or /var contains, too.
_OWN_FILE: Final = re.compile(r"/(dev|proc|run|var/(log|lib|cache)/(samba|ctdb))/|.*\.tdb(\.\d+)?$")


@dataclass(frozen=True, slots=True)
class Descriptor:
    """A file that a process has open for its data. name: the last part of its path."""

    pid: int
    name: str
    is_writable: bool


def read(directories: Iterable[str], program: str = "smbd") -> set[Descriptor]:
    """The files below these directories that the processes of a program have open."""
    prefixes = tuple(os.path.realpath(each).rstrip("/") + "/" for each in directories)
    found: set[Descriptor] = set()
    for process in _PROCESSES.glob("[0-9]*"):
        # It may have exited, or belong to another user namespace.
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            if (process / "comm").read_bytes().startswith(program.encode()):
                found.update(_descriptors_of(process, prefixes))
    return found


def _descriptors_of(process: Path, prefixes: tuple[str, ...]) -> Iterator[Descriptor]:
    for link in (process / "fd").iterdir():
        try:
            path = str(link.readlink()).removesuffix(" (deleted)")
            if not path.startswith(prefixes) or _OWN_FILE.match(path):
                continue
            details = _FLAGS.search((process / "fdinfo" / link.name).read_text(encoding="ascii"))
        except FileNotFoundError:
            continue  # It is closed.
        flags = int(details[1], 8) if details else 0
        if not flags & (os.O_PATH | os.O_DIRECTORY):
            yield Descriptor(int(process.name), path.rpartition("/")[2], flags & os.O_ACCMODE != os.O_RDONLY)
