# SPDX-License-Identifier: GPL-3.0-or-later
"""How long the shared disks of this host may stall while iSCSI and multipath repair a path.

A host on OCFS2 resets itself if it cannot write its heartbeat for longer than its threshold allows. So the
threshold has to be longer than this.

Source: `multipathd show maps format` of multipath-tools, libmultipath/print.c; sysfs, as in
`ctdbpy.diagnosis.checks.disks`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.diagnosis.checks.disks import disks_of
from ctdbpy.diagnosis.checks.programs import output_of, read_or_empty

_SYS: Final = Path("/sys")
_COMMAND_TIMEOUT_S: Final = 5.0
#: multipathd checks a path at least once in this time, unless its configuration says otherwise.
_POLLING_S: Final = 5.0
_FOREVER: Final = float("inf")


@dataclass(frozen=True, slots=True)
class DiskStall:
    """A disk, and after how many seconds the host uses another path to it, or reports an error.

    queue_s: how much longer multipath keeps requests while no path is left; infinite if it never gives up.
    """

    disk: str
    path_s: float
    queue_s: float = 0.0
    breakdown: str = ""

    @property
    def bounded_s(self) -> float:
        """The finite part of the stall, which a threshold can cover."""
        return self.path_s + (0.0 if self.queue_s == _FOREVER else self.queue_s)


def shared_disks(sys: Path = _SYS, queues: Mapping[str, float] | None = None) -> list[DiskStall]:
    """All disks of this host that use iSCSI or have several paths. A disk counts once, with its paths."""
    top_devices = [
        directory
        for directory in sorted((sys / "block").glob("*"))
        if not any((directory / "holders").glob("*")) and (directory / "dev").exists()
    ]
    return disk_stalls((_read_device_number(directory / "dev") for directory in top_devices), sys, queues)


def disk_stalls(
    devices: Iterable[int], sys: Path = _SYS, queues: Mapping[str, float] | None = None
) -> list[DiskStall]:
    """How long each of these devices may stall. Local disks are left out."""
    queues = multipath_queues() if queues is None else queues
    found = []
    for device in devices:
        paths = list(disks_of(device, sys))
        directory = (sys / "dev" / "block" / f"{os.major(device)}:{os.minor(device)}").resolve()
        maps = list(_multipath_maps(directory))
        if not maps and not any("recovery_s" in each for each in paths):
            continue
        command_s = max((float(each.get("timeout_s", 0)) for each in paths), default=0.0)
        session_s = max((float(each.get("recovery_s", 0)) for each in paths), default=0.0)
        parts = [f"{command_s:g} s for a SCSI command"] * bool(command_s)
        if session_s > 0:
            parts.append(f"{session_s:g} s for a lost iSCSI session")
        queue_s = max((queues.get(each, 0.0) for each in maps), default=0.0)
        if 0 < queue_s < _FOREVER:
            parts.append(f"{queue_s:g} s in multipath's queue")
        path_s = command_s + max(session_s, 0.0)
        # A session that never reports its loss is as bad as unlimited queueing.
        found.append(
            DiskStall(directory.name, path_s, _FOREVER if session_s < 0 else queue_s, " + ".join(parts))
        )
    return found


def paths_of(
    device: int, sys: Path = _SYS, queues: Mapping[str, float] | None = None
) -> list[dict[str, str | float]]:
    """As `disks_of`, with queue_s: how long multipath keeps requests while no path is left.

    Unlimited queueing is left out: no threshold covers it, and it does not delay the change of a path.
    """
    queue_s = sum(each.bounded_s - each.path_s for each in disk_stalls([device], sys, queues))
    return [{**disk, "queue_s": queue_s} for disk in disks_of(device, sys)]


def multipath_queues() -> dict[str, float]:
    """For how many seconds each multipath map keeps requests without a path. Empty without multipathd."""
    output = output_of(["multipathd", "show", "maps", "raw", "format", "%d %Q"], _COMMAND_TIMEOUT_S)
    settings = output_of(["multipathd", "show", "config"], _COMMAND_TIMEOUT_S)
    polling = re.search(r"^\s*polling_interval\s+\"?(\d+)", settings, re.MULTILINE)
    return parse_queues(output, float(polling[1]) if polling else _POLLING_S)


def parse_queues(output: str, polling_s: float) -> dict[str, float]:
    """Lines such as `dm-0 12 chk`, `dm-1 on` and `dm-2 off`."""
    found = {}
    for line in output.splitlines():
        name, _, queue = line.strip().partition(" ")
        number, _, unit = queue.strip().partition(" ")
        if queue.strip() == "on":
            found[name] = _FOREVER
        elif number.isdecimal():
            found[name] = float(number) * (polling_s if unit == "chk" else 1.0)
    return found


def _multipath_maps(directory: Path) -> Iterator[str]:
    """The multipath devices at or below a block device."""
    if (directory / "partition").exists():
        directory = directory.parent
    if read_or_empty(directory / "dm" / "uuid").startswith("mpath-"):
        yield directory.name
    for below in sorted((directory / "slaves").glob("*")):
        yield from _multipath_maps(below.resolve())


def _read_device_number(path: Path) -> int:
    major, _, minor = path.read_text().strip().partition(":")
    return os.makedev(int(major), int(minor))
