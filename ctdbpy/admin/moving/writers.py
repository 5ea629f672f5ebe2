# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the processes of this host that have a file open for writing."""

from __future__ import annotations

import os
import stat
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from ctdbpy.servers.facts.locations import is_within


def find_writer(trees: Collection[str]) -> str:
    """Describe one process that can write to a file in these trees; "" if there is none."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # It has exited.
            for path in _writable_files(process):
                if any(is_within(path, tree) for tree in trees):
                    name = (process / "comm").read_text(encoding="utf-8", errors="replace").strip()
                    return f"{name} (process {process.name}) has {path!r} open for writing"
    return ""


def _writable_files(process: Path) -> Iterator[str]:
    """This reads only names, because `stat` of a file elsewhere may hang. Source: proc(5)."""
    for descriptor in (process / "fd").iterdir():
        with suppress(FileNotFoundError):
            # The link's own mode says how the file was opened.
            if descriptor.lstat().st_mode & stat.S_IWUSR:
                yield os.readlink(descriptor)
    for line in os.fsdecode((process / "maps").read_bytes()).splitlines():
        _range, mode, _offset, _device, _inode, *path = line.split(maxsplit=5)
        if "w" in mode and "s" in mode:
            yield from path
