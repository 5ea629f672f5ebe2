# SPDX-License-Identifier: GPL-3.0-or-later
"""The cgroups of hosts that boot systemd. In a common one, each would take the others' units for its own."""

from __future__ import annotations

import os
import uuid
from contextlib import suppress
from pathlib import Path

from ctdbpy.errors import LabError


def create(link: Path) -> None:
    """Make a cgroup below that of this process, and a symbolic link to it. Raises `LabError`, `OSError`."""
    group = _own_group() / f"lab-{uuid.uuid4().hex[:8]}"
    link.symlink_to(group)
    group.mkdir()


def enter_new(group: Path) -> None:
    """Move this process into an empty cgroup, which replaces that of an earlier boot."""
    remove(group)
    group.mkdir(exist_ok=True)
    (group / "cgroup.procs").write_text("0", encoding="ascii")


def remove(group: Path) -> None:
    """Remove a cgroup whose processes have ended, and those below it. Does nothing if there is none."""
    for directory, _directories, _files in os.walk(group.resolve(), topdown=False):
        with suppress(OSError):
            os.rmdir(directory)


def _own_group() -> Path:
    memberships = Path("/proc/self/cgroup").read_text("utf-8").splitlines()
    paths = [line.removeprefix("0::") for line in memberships if line.startswith("0::")]
    for line in Path("/proc/self/mounts").read_text("utf-8").splitlines():
        _source, place, kind, *_rest = line.split()
        if kind == "cgroup2" and paths:
            return Path(place + paths[0])
    raise LabError("cannot boot systemd: this machine has not mounted cgroup2")
