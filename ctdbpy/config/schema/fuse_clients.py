# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the command line of the process that serves a FUSE mount. The mount table lacks its options."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.config.schema.mounts import Mount

#: By the kind of a FUSE mount, the program that serves it.
FUSE_CLIENTS: Final = {"fuse.ceph-fuse": "ceph-fuse", "fuse.glusterfs": "glusterfs"}


def fuse_command(mount: Mount, table: Mapping[str, Mount]) -> tuple[str, ...]:
    """The words of the command; none if the process is not visible."""
    # A bind mount has the device of its source.
    places = {each.mount_point for each in table.values() if each.device == mount.device}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            # Any user can give a process this name.
            if (
                process.stat().st_uid == 0
                and (process / "comm").read_text() == f"{FUSE_CLIENTS[mount.kind]}\n"
            ):
                words = tuple(os.fsdecode((process / "cmdline").read_bytes()).split("\0"))
                if places.intersection(map(os.path.normpath, words)):
                    return words
    return ()


def limits_threads(program: Path) -> bool:
    """True if this ceph-fuse takes the option `max_threads`. With libfuse 2, it has no limit."""
    try:
        return b"fuse_loop_cfg_set_max_threads" in program.read_bytes()
    except OSError:
        return False


def parse_options(words: tuple[str, ...]) -> dict[str, str]:
    """The options of a command, with "_" in their names."""
    options: dict[str, str] = {}
    for word, following in zip(words, (*words[1:], ""), strict=True):
        if word.startswith("-"):
            name, has_value, value = word.lstrip("-").partition("=")
            options.setdefault(name.replace("-", "_"), value if has_value else following)
    return options
